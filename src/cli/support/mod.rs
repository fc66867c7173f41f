//! Helpers that several commands share: arguments, connections, files and output.

pub(super) mod args;
pub(super) mod build_profile;
pub(super) mod connect;
pub(super) mod credentials;
pub(super) mod degraded;
pub(super) mod help;
pub(super) mod help_groups;
pub(super) mod json_text;
pub(super) mod levels;
pub(super) mod node_views;
pub(super) mod object_io;
pub(super) mod output;
pub(super) mod scratch_bucket;
pub(super) mod series;
pub(super) mod signals;
pub(super) mod staged_file;
pub(super) mod terminal;
pub(super) mod text_file;
