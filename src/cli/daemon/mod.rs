//! The process around a running node: its listeners, logs, traces, configuration reload and service manager.

pub(super) mod hosts;
pub(super) mod log_queue;
pub(super) mod logs;
pub(super) mod notify;
pub(super) mod open_files;
pub(super) mod reload;
pub(super) mod restart;
pub(super) mod running;
pub(super) mod settings;
pub(super) mod startup;
pub(super) mod traces;
