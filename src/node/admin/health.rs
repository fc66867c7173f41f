//! Health warnings for `quorate status`. Each has a stable code, a message and optionally a command to run.

use std::collections::BTreeSet;
use std::time::Duration;

use super::faults::active_faults;
use super::labels;
use super::layout::LayoutOperations;
use super::workers::scrub_view;
use crate::dynamo::cluster::{JoinState, LayoutSnapshot, MissingMajority};
use crate::dynamo::peers::{PeerFlags, PeerStatus, UpSet};
use crate::dynamo::repair::{Transfers, Worker};
use crate::kv::admin::archives::{ArchiveState, Stall};
use crate::kv::admin::plans::{awaited_name, quoted};
use crate::kv::admin::{FaultsView, HealthWarning};
use crate::kv::wire::date;
use crate::node::buckets::catalog::Catalog;
use crate::node::buckets::stranded;
use crate::node::state::{LACKS_LAYOUT, NodeState};
use crate::protocol::ring::bootstrap::single_node_warning;
use crate::protocol::ring::risk::unavailable_partitions;
use crate::protocol::ring::{BucketSettings, Layout, Member};
use crate::protocol::types::{Bucket, StoreId};

/// Time that a layout change may wait for running members before it is reported as slow.
const SLOW_CHANGE_THRESHOLD: Duration = Duration::from_secs(60);
/// Time that a peer must be up before conditions that are normal at startup are reported.
const STARTUP_GRACE: Duration = Duration::from_secs(10);

#[derive(Default)]
pub(super) struct Warnings(Vec<HealthWarning>);

impl Warnings {
    pub(super) fn add(&mut self, code: &str, text: impl Into<String>) {
        self.add_with_command(code, text, "");
    }

    pub(super) fn add_with_command(&mut self, code: &str, text: impl Into<String>, command: &str) {
        self.0.push(HealthWarning { code: code.into(), text: text.into(), command: command.into() });
    }
}

/// The sources of the warnings.
pub(super) struct HealthCheck<'a> {
    pub(super) node: &'a NodeState,
    pub(super) catalog: &'a Catalog,
    pub(super) layouts: &'a LayoutOperations,
}

impl HealthCheck<'_> {
    /// Returns all problems that this node knows of in itself, its peers and the cluster.
    pub(super) fn warnings(&self, layout: Option<&Layout>) -> Vec<HealthWarning> {
        let mut list = Warnings::default();
        if let Some(faults) =
            active_faults(self.node).filter(|faults| !faults.is_empty() || self.node.disk_fault().is_some())
        {
            let view = FaultsView { node: String::new(), faults };
            let text =
                format!("fault injection is active on this node: {}", view.line_with_disk(self.node.disk_fault()));
            list.add_with_command("faults", text, "quorate fault heal");
        }

        self.check_local_node(&mut list);
        if let Some(layout) = layout {
            let me = self.node.store();
            for member in layout.members().iter().filter(|member| member.store != me) {
                self.check_peer(member, &mut list);
            }
            check_degradation(layout, &self.node.peers.up(), &mut list);
            self.check_cluster(layout, &mut list);
            self.check_archives(&mut list);
            list.0.extend(stranded::warnings(self.node, layout));
        }

        if let Some(snapshot) = self.node.layout_manager.snapshot() {
            self.check_layout_changes(&snapshot, &mut list);
            self.check_layout_voters(&snapshot, &mut list);
            self.check_transfers(&snapshot, &mut list);
            self.check_joins(&snapshot, &mut list);
            self.check_ownership(&snapshot, &mut list);
            check_redundancy(&snapshot, &mut list);
            super::fleet::add_warnings(self.node, &snapshot, &mut list);
        }
        list.0
    }

    fn check_archives(&self, list: &mut Warnings) {
        for archive in self.node.archives.views() {
            let subject = archive.subject();
            let report = &archive.report;
            if archive.state == ArchiveState::Behind {
                let since = report.newest_point.as_ref().map_or_else(String::new, |time| format!(" since {time}"));
                let stopped = format!(
                    "start its follower, or if you no longer want one, run `quorate backup forget --bucket {}`",
                    archive.bucket
                );
                let cause = report.stall.map(Stall::explanation).unwrap_or(&stopped);
                let text = format!("the archive of {subject} has no restore point{since}; {cause}");
                list.add_with_command("archive_behind", text, "quorate backup follow --help");
            }

            if report.omitted_keys > 0 {
                let text = format!(
                    "the archive of {subject} cannot restore Redis collections above max_value, of which there are {}; \
                     only a backup protects them",
                    report.omitted_keys
                );
                list.add_with_command(HealthWarning::ARCHIVE_OMITS_KEYS, text, "quorate backup create --help");
            }
        }
    }

    /// Warns about stalled layout changes, members without partitions, and partitions with too few available replicas.
    fn check_layout_changes(&self, snapshot: &LayoutSnapshot, list: &mut Warnings) {
        let view = snapshot.view();
        let newest = snapshot.newest();
        let up = self.node.peers.up();
        let is_up = |store| store == snapshot.me || up.is_up(store);
        let version = newest.version();
        let now = self.node.env.clock.wall();

        let mut slow = Vec::new();
        for (store, awaited) in view.pending_steps() {
            let Some(member) = newest.member_by_store(store).map(|index| newest.member(index)) else { continue };
            let since = self.layouts.state().blocking_since(store).unwrap_or(now);
            if is_up(store) {
                let waited = Duration::from_millis(now.0.saturating_sub(since.0));
                if waited >= SLOW_CHANGE_THRESHOLD {
                    slow.push(format!("{} ({})", member.name, awaited_name(awaited)));
                }
                continue;
            }

            let joins = snapshot.chain.live()[0].member_by_store(store).is_none();
            let name = &member.name;
            let (advice, command) = if self.node.fleet.is_some() {
                ("the fleet removes it once that is safe or it is gone", "quorate members".to_owned())
            } else if !snapshot.reaches_majority(&up) {
                ("start it, or check the network", "quorate members".to_owned())
            } else if joins {
                ("if it will not come back, abort the change", "quorate layout abort".to_owned())
            } else {
                ("if it is permanently lost, skip it", format!("quorate layout skip {}", quoted(name)))
            };
            let text = format!(
                "layout {version} is waiting for {name}, which is down (waiting since {}, {}); {advice}",
                date::rfc3339(since),
                awaited_name(awaited)
            );
            list.add_with_command("change_waits", text, &command);
        }

        if !slow.is_empty() {
            let text =
                format!("layout {version} has waited over a minute for members that are up: {}", slow.join(", "));
            list.add_with_command("change_is_slow", text, "quorate layout show");
        }

        if view.is_complete() && self.node.layout_manager.sync_ack_fence() > version {
            let text = format!(
                "layout {} was proposed but not decided; it will be applied or discarded within 30 seconds once \
                 a majority of voting members is up",
                version + 1
            );
            list.add_with_command("undecided", text, "quorate layout show");
        }
    }

    fn check_transfers(&self, snapshot: &LayoutSnapshot, list: &mut Warnings) {
        if let Some(last_error) = self.node.transfers().and_then(|transfers| transfers.now().trouble)
            && !snapshot.view().is_complete()
        {
            list.add(
                "transfer_failed",
                format!("a partition transfer to this node failed and will be retried: {last_error}"),
            );
        }
    }

    fn check_joins(&self, snapshot: &LayoutSnapshot, list: &mut Warnings) {
        for (joiner, problem) in self.node.cluster_service.joiners().unreachable() {
            list.add("joiner_unreachable", format!("{} cannot join: {problem}", joiner.name));
        }

        if let Some(auto_layout) = self.node.auto_layout() {
            for store in auto_layout.members_needed_for_join() {
                let name = snapshot.chain.name(store);
                let text = format!(
                    "no node can join while {name} is down or cannot store data, because it would move data too"
                );
                list.add_with_command("not_taken_in", text, "quorate members");
            }
            for declined in auto_layout.declined_joins() {
                list.add_with_command("not_taken_in", declined.to_string(), "quorate layout show");
            }
        }

        self.check_aborted_joins(snapshot, list);
    }

    /// Warns of members without partitions, and of partitions without enough usable owners.
    fn check_ownership(&self, snapshot: &LayoutSnapshot, list: &mut Warnings) {
        let newest = snapshot.newest();
        let up = self.node.peers.up();
        let is_up = |store| store == snapshot.me || up.is_up(store);
        if snapshot.view().is_complete() && !self.node.auto_join.get() {
            let is_idle = |member: &&Member| member.weight > 0 && is_up(member.store) && !newest.is_owner(member.store);
            for member in newest.members().iter().filter(is_idle) {
                let text = format!("{} is a member but owns no partitions; rebalance to give it a share", member.name);
                list.add_with_command("owns_nothing", text, "quorate layout plan --rebalance");
            }
        }

        let health = self.node.replica.health();
        let mine = !health.is_read_only() && !health.disk_space().is_below_reserve() && health.unsynced().is_empty();
        // Heartbeats do not report which partitions a peer is recovering, so exclude it from all.
        let counts = |store| {
            if store == snapshot.me {
                mine
            } else {
                up.accepts_writes(store, true)
                    && !up.lacks_layout(store)
                    && up.get(store).is_some_and(|peer| !peer.flags.needs_recovery)
            }
        };

        for layout in snapshot.chain.live() {
            let short = unavailable_partitions(layout, counts);
            let down = if short.is_empty() { Vec::new() } else { unavailable_partitions(layout, is_up) };
            for short in short {
                let condition = if down.contains(&short) { "are up" } else { "are up, writable and fully synced" };
                let next = if short.n == 0 { "quorate bucket set --help" } else { "quorate members" };
                list.add_with_command("too_few_live", short.to_string().replace("would be left", condition), next);
            }
        }
    }

    /// Warns about members whose join was aborted, with what the next attempt waits for.
    fn check_aborted_joins(&self, snapshot: &LayoutSnapshot, list: &mut Warnings) {
        let newest = snapshot.newest();
        let up = self.node.peers.up();
        let broken = self.node.auto_layout().map(|auto_layout| auto_layout.broken_links()).unwrap_or_default();
        for Member { name, store, .. } in newest.members().iter().filter(|it| newest.awaits_partitions(it.store)) {
            let mut command = "quorate members".to_owned();
            let is_down = *store != snapshot.me && !up.is_up(*store);
            let next = if is_down && self.node.fleet.is_some() {
                "it is down; the fleet removes it".to_owned()
            } else if is_down {
                command = format!("quorate layout skip {}", quoted(name));
                "it is down; start it, or skip it if it is permanently lost, because snapshots and tombstone GC wait for it".to_owned()
            } else if let Some((from, to)) = broken.iter().find(|(from, to)| from == store || to == store) {
                let [from, to] = [from, to].map(|store| snapshot.chain.name(*store));
                format!("it begins again when {from} can reach {to}; check the network between them")
            } else if self.node.auto_join.get() {
                format!(
                    "it begins again once {name} has been available to all members for five seconds, or twice as long \
                     after each further abort"
                )
            } else {
                continue;
            };
            list.add_with_command("not_taken_in", format!("the join of {name} was aborted, and {next}"), &command);
        }
    }

    /// Warns if too few Paxos acceptors are up and eligible to vote on the next layout.
    fn check_layout_voters(&self, snapshot: &LayoutSnapshot, list: &mut Warnings) {
        let up = self.node.peers.up();
        let is_up = |store: &StoreId| *store == snapshot.me || up.is_up(*store);
        let silent = self.layouts.ineligible_voters(snapshot);
        let names = |filter: &dyn Fn(&StoreId) -> bool| -> String {
            let members = snapshot.newest().members().iter();
            let names: Vec<&str> =
                members.filter(|member| filter(&member.store)).map(|member| member.name.as_str()).collect();
            names.join(", ")
        };

        if self.node.fleet.is_some()
            && let Some(missing) = MissingMajority::find(snapshot, &up)
        {
            return list.add_with_command("no_majority", missing.to_string(), "quorate members");
        }

        let deciders = snapshot.chain.voters();
        let stores = || deciders.iter().map(|(_, store)| store);
        let decide = stores().filter(|store| is_up(store)).count();
        if decide <= deciders.len() / 2 {
            let text = format!(
                "the layout cannot change because only {decide} of {} voting members are up; start more of {}, \
                 or force a layout as a last resort if they are permanently lost",
                deciders.len(),
                names(&|store| stores().any(|decider| decider == store) && !is_up(store))
            );
            list.add_with_command("no_majority", text, "quorate layout force --help");
            return;
        }

        if silent.is_empty() {
            return;
        }

        let mute = names(&|store| silent.contains(store));
        let down = names(&|store| !is_up(store));
        let forgot = format!("the data directory of {mute} was rolled back and may have lost votes on layout changes");
        let short = stores().filter(|store| is_up(store) && !silent.contains(store)).count() <= deciders.len() / 2;
        match (short, down.is_empty()) {
            (false, true) => {}
            (true, true) => {
                let text = format!(
                    "{forgot}; too few members can vote until all members have responded, which normally takes \
                     a few seconds; if this persists, check for a member that is not serving"
                );
                list.add_with_command("no_voice", text, "quorate members");
            }
            (false, false) => {
                let text = format!(
                    "{forgot}; layout changes cannot complete until {down} responds; start it, or skip it if it \
                     is permanently lost"
                );
                let first = down.split(", ").next().unwrap_or_default();
                list.add_with_command("waits_for_a_word", text, &format!("quorate layout skip {}", quoted(first)));
            }
            (true, false) => {
                let text = format!(
                    "{forgot}; too few members can vote until {down} responds; start it, or force a layout as a \
                     last resort if it is permanently lost"
                );
                list.add_with_command("no_voice", text, "quorate layout force --help");
            }
        }
    }

    fn check_local_node(&self, list: &mut Warnings) {
        match self.node.join_state() {
            JoinState::Serving => {}
            JoinState::Starting => list.add("starting", "this node is starting"),
            JoinState::Waiting(reason) => list.add("waiting", format!("this node is not serving yet: {reason}")),
            JoinState::Refused(reason) => list.add("stays_out", format!("this node is not serving requests: {reason}")),
        }

        if self.node.is_draining() {
            let text = "this node is drained or shutting down; it rejects client requests until the drain is undone or \
                 it restarts";
            list.add_with_command("draining", text, &undrain_command(&self.node.config.node.name));
        }
        if self.node.peers.lacks_layout() {
            list.add("lacks_layout", LACKS_LAYOUT);
        }

        self.check_disk(list);
        if let Some(error) = &*self.node.membership_file_error.lock() {
            let text = format!(
                "this node cannot update node.membership.file, which keeps it from creating a second cluster after \
                 it loses its disk: {error}. Let its user write to that file's directory"
            );
            list.add("membership_file", text);
        }

        let health = self.node.replica.health();
        if self.node.join_state() == JoinState::Serving
            && let Some(block_reason) = self.node.replica.identity().write_block_reason()
        {
            list.add("coordinates_nothing", format!("this node cannot coordinate writes: {block_reason}"));
        }
        if self.node.join_state() == JoinState::Serving && !self.node.peers.clock().now().is_right() {
            let text = "the other members have not confirmed this node's clock, so it forwards or refuses requests that \
                        involve an expiry; check the clocks, and start the members that are down; if those must stay \
                        down, vouch for a right clock with `quorate confirm-clock --node NAME`";
            list.add_with_command("clock_unconfirmed", text, "quorate doctor");
        }

        let unsynced = health.unsynced().len();
        if unsynced > 0 {
            let text = format!(
                "{unsynced} partitions on this node do not serve reads until they have synced with all other owners"
            );
            list.add("syncing", text);
        }

        self.check_hints(list);

        let quarantined = health.quarantined().len();
        if quarantined > 0 {
            let text = format!("{quarantined} keys could not be read and are being fetched from the other owners");
            list.add("quarantined", text);
        }

        if let Some(scrub) = scrub_view(self.node)
            && scrub.gaps > 0
            && self.node.replica.upkeep().file_damage().is_none()
        {
            let text = format!(
                "the last scrub found unreadable key ranges in {} partitions; they are resynced from the other \
                 owners, but the disk is damaged; to rebuild this node, restart it on an empty disk",
                scrub.gaps
            );
            list.add_with_command("disk_damaged", text, "quorate workers -o json");
        }

        self.check_paused_workers(list);
    }

    fn check_disk(&self, list: &mut Warnings) {
        let health = self.node.replica.health();
        let damage = self.node.replica.upkeep().file_damage();
        if let Some(detail) = damage {
            let text = format!(
                "a data file on this node is corrupt ({detail}), so compaction is off; check the disk, then stop the \
                 node and salvage its store"
            );
            list.add_with_command("disk_damaged", text, "quorate salvage --help");
        }

        if health.waits_for_space() {
            list.add("read_only", "this node is read-only because its disk is completely full; free up space");
        } else if health.is_read_only() && damage.is_some() {
            list.add("read_only", "this node is read-only because a write to its damaged store failed");
        } else if health.is_read_only() {
            list.add(
                "read_only",
                "this node is read-only because a disk write failed; check the disk and restart the node",
            );
        }

        if health.disk_space().is_below_reserve()
            && let Some((space, reserve)) = health.disk_space().space()
        {
            let mib = |bytes: u64| bytes >> 20;
            let text = if health.disk_space().is_memory() {
                format!(
                    "the in-memory store of {} MiB is full, so this node accepts deletes but no new values; delete \
                     data, add members or raise node.memory",
                    mib(space.total)
                )
            } else {
                format!(
                    "the disk has {} MiB free of {} MiB, and {} MiB are reserved (node.disk_reserve), so this node \
                     accepts deletes but no new values; free some space or enlarge the disk",
                    mib(space.free),
                    mib(space.total),
                    mib(reserve)
                )
            };
            list.add("deletes_only", text);
        }
    }

    fn check_paused_workers(&self, list: &mut Warnings) {
        for worker in self.node.worker_registry.all().into_iter().filter(Worker::is_paused) {
            let name = worker.name();
            let waits = match self.node.layout_manager.snapshot() {
                Some(snapshot) if name == "transfers" && !snapshot.view().is_complete() => {
                    let version = snapshot.newest().version();
                    let missing = self.node.transfers().map(Transfers::missing);
                    let partitions: BTreeSet<_> = missing.unwrap_or_default().into_values().flatten().collect();
                    format!("; layout {version} is waiting for it to transfer {} partitions", partitions.len())
                }
                _ => String::new(),
            };
            let text = format!("worker {name} is paused on this node until it is resumed or the node restarts{waits}");
            list.add_with_command("paused", text, &format!("quorate workers resume {name}"));
        }
    }

    /// Warns about unreadable hints, and about hints that keep this node from leaving the cluster.
    fn check_hints(&self, list: &mut Warnings) {
        let hints = self.node.replica.hints();
        let owed = hints.quorum_counted();
        let unreadable = hints.unreadable();
        if unreadable > 0 {
            let text = format!(
                "{unreadable} hints or ranges of hints were unreadable at startup, because the disk is damaged \
                 or a newer version wrote them. They are kept on disk and anti-entropy checks their partitions, \
                 but writes that exist only in these hints are not delivered"
            );
            list.add_with_command("hints_unreadable", text, "quorate hints");
        }

        let me = self.node.store();
        let Some(newest) = self.node.layout_manager.newest() else { return };
        if owed == 0 || newest.leaving().all(|member| member.store != me) {
            return;
        }

        let up = self.node.peers.up();
        let down = hints.targets().into_iter().filter(|(store, waiting)| waiting.owed > 0 && !up.is_up(*store));
        let down: Vec<&Member> =
            down.filter_map(|(store, _)| newest.member_by_store(store).map(|index| newest.member(index))).collect();
        let own = newest.member_by_store(me).map_or("", |index| &*newest.member(index).name);
        let skip = |name: &str| format!("quorate layout skip {}", quoted(name));
        let refused = self.node.replica.refused_hints();

        let (advice, command) = match down.first() {
            _ if refused > 0 => {
                let text = format!(
                    "the owners reject {refused} of them as older than their last tombstone GC, because this \
                     node's data directory was rolled back. Abort the change, export and discard the keys \
                     that `quorate status` then reports as stranded, and let the node leave again"
                );
                (text, "quorate layout abort".to_owned())
            }
            Some(first) => {
                let names: Vec<&str> = down.iter().map(|member| &*member.name).collect();
                let text = format!(
                    "start the owners that are down: {}. If one is permanently lost, `quorate layout skip` \
                     removes it, loses any data that only it stored, and redirects its hints to the remaining \
                     owners",
                    names.join(", ")
                );
                (text, skip(&first.name))
            }
            None if unreadable > 0 => {
                let text = "some were unreadable at startup. Restart this node, with the version that wrote them if it \
                 differs; if that does not help, discard them by running `quorate layout skip` for this node";
                (text.to_owned(), skip(own))
            }
            None => ("the handoff is in progress".to_owned(), "quorate hints".to_owned()),
        };

        let text = format!(
            "this node cannot leave until it has handed off hints for {owed} keys; {advice}. Skipping this node \
             loses the writes that exist only in these hints"
        );
        list.add_with_command("leave_waits_for_hints", text, &command);
    }

    fn check_peer(&self, member: &Member, list: &mut Warnings) {
        let up = self.node.peers.up();
        let status = up.get(member.store);
        if !up.is_up(member.store) {
            let reason = status.map_or("this node sends no heartbeats until it serves", |status| &status.why);
            let text = format!("{} at {} is down: {reason}", member.name, self.node.peers.address_of(member));
            let is_killed =
                self.node.fault_injection.as_ref().is_some_and(|faults| faults.host.can_revive(&member.name));
            let command = if is_killed {
                format!("quorate fault heal {}", quoted(&member.name))
            } else {
                "quorate members".to_owned()
            };
            list.add_with_command("member_down", text, &command);
        }

        if up.lacks_layout(member.store) {
            let text = format!(
                "{} serves no requests until it has fetched the newest layout; if this lasts, check its disk, and that it can connect to the other members",
                member.name
            );
            list.add_with_command("lacks_layout", text, "quorate layout show");
        }

        let ours = self.node.peers.hello();
        let theirs = status.and_then(|status| status.hello.as_ref());
        if let Some((local, remote)) = theirs.and_then(|theirs| ours.other_defaults(theirs)) {
            let text = format!(
                "[cluster] settings differ: {local} on this node, {remote} on {}; no data is at risk, but request \
                 defaults depend on the node contacted",
                member.name
            );
            list.add("settings_differ", text);
        }

        if let Some(status) = status.filter(|status| status.up) {
            list.0.extend(theirs.and_then(|theirs| labels::warning(member, theirs)));
            self.check_peer_flags(&member.name, status, list);
        }
    }

    /// Warns about the conditions that a running peer reports in its heartbeats.
    fn check_peer_flags(&self, name: &str, status: &PeerStatus, list: &mut Warnings) {
        let PeerFlags { draining, read_only, deletes_only, blocks_writes, needs_recovery, pauses, .. } = status.flags;
        if draining {
            let text = format!("{name} is drained or shutting down and rejects client requests");
            list.add_with_command("draining", text, &undrain_command(name));
        }

        if read_only {
            let text = format!(
                "{name} is read-only because a disk write failed; run `quorate status` against it for the remedy"
            );
            list.add("read_only", text);
        }
        if deletes_only {
            let cause = match self.node.fleet {
                Some(_) => "its memory budget is used up; delete data or add instances",
                None => "only its disk reserve is left; free some space",
            };
            list.add("deletes_only", format!("{name} accepts no new values because {cause}"));
        }

        let settled = self.node.env.clock.now().since(status.since) >= STARTUP_GRACE;
        if settled && blocks_writes && !read_only && !draining {
            list.add(
                "coordinates_nothing",
                format!("{name} cannot coordinate writes; run `quorate status` against it for the reason"),
            );
        }
        if settled && needs_recovery {
            let text =
                format!("some partitions on {name} do not serve reads until they have synced with all other owners");
            list.add_with_command("syncing", text, "quorate workers");
        }
        if pauses {
            let text = format!("some background workers on {name} are paused");
            list.add_with_command("paused", text, "quorate workers");
        }
    }

    fn check_cluster(&self, layout: &Layout, list: &mut Warnings) {
        let config = &self.node.config;
        let seeds = &config.node.seeds;
        let me = layout.member_by_store(self.node.store()).map(|index| layout.member(index));
        list.0.extend(me.and_then(|me| labels::warning(me, &self.node.peers.hello())));

        let n = layout.spec().default_bucket.n;
        let stay: Vec<&str> = layout.active_members().filter(|m| m.weight > 0).map(|m| m.region.as_str()).collect();
        let members = stay.len();
        if config.cluster.n != n {
            let text = format!(
                "cluster.n is {} on this node but is ignored: the cluster was created with {n}",
                config.cluster.n
            );
            list.add("settings_differ", text);
        }
        if members < usize::from(n) {
            let text = format!(
                "the default replication factor is {n}, but the cluster's size is only {members}, and each member \
                 stores one replica"
            );
            list.add("fewer_than_n", text);
        }

        let wide = |(bucket, settings): (&Bucket, &BucketSettings)| {
            let short = |region: &str| {
                usize::from(settings.n_in(region)) > stay.iter().filter(|label| **label == region).count()
            };
            layout.regions().any(short).then(|| bucket.to_string())
        };
        let wide: Vec<String> = layout.spec().buckets.iter().filter_map(wide).collect();
        if let Some(first) = wide.first() {
            let others = if wide.len() > 1 { format!(" and {} more", wide.len() - 1) } else { String::new() };
            let text = format!(
                "the replication factor of bucket {first}{others} exceeds the number of members; each member stores \
             one replica"
            );
            let command = if self.node.fleet.is_some() { "" } else { "quorate layout plan --add NAME" };
            list.add_with_command("fewer_than_n", text, command);
        }

        list.0.extend(self.catalog.unsatisfiable_levels_warning(layout));
        if let Some(reason) = single_node_warning(layout, seeds) {
            list.add("alone", reason);
        }

        // A fleet's seed names can lead to an address that another fleet has reused.
        if self.node.fleet.is_some() {
            return;
        }
        for seed in self.node.gossiper.foreign_seeds().iter() {
            let text = format!(
                "seed {seed} belongs to another cluster, which shares no data with this node. If the seed is wrong, \
                 correct node.seeds. Otherwise choose the cluster to keep, export any data that you need from the \
                 other, and restart its nodes with empty data directories and node.membership.cluster_exists=true"
            );
            list.add("foreign_seed", text);
        }
    }
}

/// Warns about each member that is up but much slower than the others, which may be this node.
fn check_degradation(layout: &Layout, up: &UpSet, list: &mut Warnings) {
    for member in layout.members() {
        if let Some(cause) = up.degradation(member.store) {
            list.add(
                "member_degraded",
                format!("{} is degraded: {cause}; requests avoid it until it recovers", member.name),
            );
        }
    }
}

/// Warns while quorums still count a removed store, or use fewer replicas than the newest layout provides.
fn check_redundancy(snapshot: &LayoutSnapshot, list: &mut Warnings) {
    let oldest = &snapshot.chain.live()[0];
    let newest = snapshot.newest();
    let is_lost = |member: &&Member| {
        snapshot.chain.removed_stores().contains(&member.store) && !oldest.partitions_of(member.store).is_empty()
    };
    let lost: Vec<&str> = oldest.members().iter().filter(is_lost).map(|member| member.name.as_str()).collect();
    let replicas = |layout: &Layout| layout.spec().default_bucket.effective_n(layout);

    let cause = if !lost.is_empty() {
        format!("the replicas that {} stored are being rebuilt", lost.join(", "))
    } else if replicas(oldest) < replicas(newest) {
        format!("only {} of {} replicas are complete", replicas(oldest), replicas(newest))
    } else {
        return;
    };

    let text = format!(
        "redundancy is reduced: {cause}; stopping another node before layout {} is complete can make quorums fail",
        newest.version()
    );
    list.add_with_command("reduced_redundancy", text, "quorate layout show");
}

fn undrain_command(name: &str) -> String {
    format!("quorate drain --node {} --undo", quoted(name))
}
