//! [`FaultHost`] implementations that crash and restart nodes for fault injection in `server` and `dev`.

use std::collections::BTreeSet;
use std::time::Duration;

use rustix::process::{Signal, getpid, kill_process};
use tokio::sync::mpsc::Sender;

use crate::node::FaultHost;
use crate::platform::env::Env;
use crate::protocol::types::sync::Mutex;

/// Delay before the process kills itself, so that the response to the kill request can be sent.
const KILL_DELAY: Duration = Duration::from_millis(100);

/// A process with one node.
#[derive(Debug)]
pub(crate) struct OwnProcess {
    pub(crate) env: Env,
}

impl FaultHost for OwnProcess {
    fn kill(&self, _node: &str) -> bool {
        let clock = self.env.clock.clone();
        self.env.tasks.spawn(async move {
            clock.sleep(KILL_DELAY).await;
            // Sending SIGKILL to the current process cannot fail.
            let _dead = kill_process(getpid(), Signal::KILL);
        });
        true
    }

    fn revive(&self, _node: &str) -> bool {
        false
    }

    fn can_revive(&self, _node: &str) -> bool {
        false
    }
}

/// A request to kill or restart the named `quorate dev` node.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) enum NodeAction {
    Kill(String),
    Restart(String),
}

/// A process with several nodes. Forwards kill and restart requests to the `quorate dev` main loop.
pub(crate) struct SharedProcess {
    actions: Sender<NodeAction>,
    killed: Mutex<BTreeSet<String>>,
}

impl SharedProcess {
    pub(crate) fn new(actions: Sender<NodeAction>) -> Self {
        Self { actions, killed: Mutex::default() }
    }
}

impl FaultHost for SharedProcess {
    fn kill(&self, node: &str) -> bool {
        let is_sent = self.actions.try_send(NodeAction::Kill(node.to_owned())).is_ok();
        if is_sent {
            self.killed.lock().insert(node.to_owned());
        }
        is_sent
    }

    fn revive(&self, node: &str) -> bool {
        let is_sent = self.actions.try_send(NodeAction::Restart(node.to_owned())).is_ok();
        if is_sent {
            self.killed.lock().remove(node);
        }
        is_sent
    }

    fn can_revive(&self, node: &str) -> bool {
        self.killed.lock().contains(node)
    }
}
