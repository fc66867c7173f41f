//! Keeps the health of one bucket's archive, and logs when its points stop and resume.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::time::Duration;

use crate::cli::support::output::{note, warn};
use crate::kv::admin::archives::Stall;
use crate::platform::env::Env;
use crate::protocol::types::{Mono, Wall};

const WARNING_INTERVAL: Duration = Duration::from_secs(60);

#[derive(Clone, Copy, Default)]
pub(super) struct Health {
    pub(super) newest_point: Option<Wall>,
    pub(super) stall: Option<Stall>,
    pub(super) omitted_keys: u64,
}

/// The health of all buckets, by name.
pub(super) type Board = RefCell<BTreeMap<String, Health>>;

/// One bucket's entry in the [`Board`], which it removes when it is dropped.
pub(super) struct Monitor<'a> {
    env: &'a Env,
    board: &'a Board,
    name: String,
    /// The time of the last warning about each reason, so that a store that fails at times does not flood the log.
    warned: RefCell<BTreeMap<Stall, Mono>>,
    has_warned: Cell<bool>,
}

impl<'a> Monitor<'a> {
    pub(super) fn new(env: &'a Env, board: &'a Board, name: &str) -> Self {
        board.borrow_mut().insert(name.to_owned(), Health::default());
        Self { env, board, name: name.to_owned(), warned: RefCell::default(), has_warned: Cell::new(false) }
    }

    pub(super) fn health(&self) -> Health {
        self.board.borrow().get(&self.name).copied().unwrap_or_default()
    }

    pub(super) fn update(&self, change: impl FnOnce(&mut Health)) {
        change(self.board.borrow_mut().entry(self.name.clone()).or_default());
    }

    pub(super) fn note(&self, text: &str) {
        note(&format!("{}: {text}", self.name));
    }

    pub(super) fn stall(&self, reason: Stall, detail: &str) {
        self.update(|health| health.stall = Some(reason));

        let now = self.env.clock.now();
        let mut warned = self.warned.borrow_mut();
        if warned.get(&reason).is_none_or(|at| now.since(*at) >= WARNING_INTERVAL) {
            warned.insert(reason, now);
            self.has_warned.set(true);
            warn("warning:", &format!("{}: storing no restore points: {detail}", self.name));
        }
    }

    pub(super) fn resume(&self) {
        self.update(|health| health.stall = None);
        if self.has_warned.take() {
            self.note("following again");
        }
    }
}

impl Drop for Monitor<'_> {
    fn drop(&mut self) {
        self.board.borrow_mut().remove(&self.name);
    }
}
