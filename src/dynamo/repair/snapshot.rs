//! Coordinates cluster snapshots ([`crate::protocol::snapshot`]), and lists and removes them.
//!
//! Any member can coordinate. It takes all members through the steps, polling each until it is done, and aborts
//! everywhere if one fails. A snapshot is therefore complete on all members or removed. The coordinator waits a limited
//! time for a layout change or another snapshot to finish.
//!
//! A backup's snapshot leaves out the members that are down or keep failing (`attendance`). Those cannot be paused, so the
//! coordinator ends their transactions before the round, and checks after the copies that they have begun no other.
//! It does not wait for data to move: it records the owners that reads use, and omits the joiners' copies.
//!
//! Members pause their transactions until all have copied their stores. The coordinator keeps that short by checking their
//! disks first (`preparation`), and a member whose clients have waited for [`MAX_PAUSE`] fails the round instead.
//!
//! Each member takes part in one snapshot at a time. After the copies, polling backs off to once per second.
//!
//! `node::offline` restores and verifies a snapshot.

mod attendance;
mod error;
mod participant;
mod preparation;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use tokio_util::sync::CancellationToken;
use tracing::{info, warn};

use attendance::Attendance;
pub(crate) use attendance::Required;
use error::{AttemptError, RequestError};
use participant::clear_unfinished;
pub(crate) use participant::handle_snapshot_request;
use preparation::Preparation;

use crate::dynamo::cluster::{LayoutManager, LayoutSnapshot, NodeContext};
use crate::dynamo::peers::Peers;
use crate::dynamo::replica::Replica;
use crate::dynamo::replica::snapshot::{MAX_PAUSE, PAUSE_ENDED, SlotAccess, SlotVersions};
use crate::kv::wire::date;
use crate::platform::env::Env;
use crate::platform::env::join::join_all;
use crate::platform::metrics::Metrics;
use crate::platform::transport::messages::snapshot::{SnapshotRequestStep, SnapshotStepReply, SnapshotStepRequest};
use crate::protocol::pacing::Backoff;
use crate::protocol::ring::{Layout, Member};
use crate::protocol::snapshot::{FORMAT, Manifest, MemberCopy, SnapshotDriver, SnapshotRoundId, SnapshotStep};
use crate::protocol::types::StoreId;

const RPC_TIMEOUT: Duration = Duration::from_secs(5);
/// Initial and maximum interval between polls. Both must be far below [`participant::GIVES_UP_AFTER`].
const MIN_POLL_INTERVAL: Duration = Duration::from_millis(20);
const MAX_POLL_INTERVAL: Duration = Duration::from_secs(1);
/// Time for which a member may be unreachable. Must be below [`participant::GIVES_UP_AFTER`].
const UNREACHABLE_TIMEOUT: Duration = Duration::from_secs(10);
/// Maximum time until all stores are copied, during which data removal is suspended.
const COPY_TIMEOUT: Duration = Duration::from_secs(600);
/// Maximum wait for a layout change or another snapshot.
const START_TIMEOUT: Duration = Duration::from_secs(60);
/// Jittered backoff for concurrent snapshots that each claimed some members and both aborted.
const CONFLICT_BACKOFF: Backoff = Backoff { base: Duration::from_secs(1), cap: Duration::from_secs(8) };

/// A cloneable handle for creating, listing and removing cluster snapshots.
#[derive(Clone)]
pub(crate) struct Snapshots {
    env: Env,
    replica: Replica,
    peers: Peers,
    layout_manager: LayoutManager,
    metrics: Arc<Metrics>,
    preparation: Preparation,
}

impl std::fmt::Debug for Snapshots {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Snapshots").finish_non_exhaustive()
    }
}

/// Progress of a cluster snapshot.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct SnapshotRoundProgress {
    /// The current step, or the condition that delays the start.
    pub(crate) step: Result<SnapshotStep, SnapshotWaitReason>,
    /// Number of members that have finished the step.
    pub(crate) done: u64,
    /// Total number of members.
    pub(crate) members: u64,
}

/// A condition that delays the start of a snapshot.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum SnapshotWaitReason {
    /// A layout change is in progress.
    OneLayout,
    /// Another snapshot is in progress.
    Another,
}

/// The snapshots stored on the cluster's members.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub(crate) struct StoredSnapshots {
    /// Each snapshot's manifest and the names of the members that have their part.
    pub(crate) snapshots: Vec<(Manifest, BTreeSet<String>)>,
    /// Names of the members that could not be queried, with the errors.
    pub(crate) unheard: Vec<(String, String)>,
}

impl Snapshots {
    /// Creates the handle, and removes incomplete store copies in the background.
    #[must_use]
    pub(crate) fn spawn(context: &NodeContext) -> Self {
        let NodeContext { env, replica, peers, layout_manager, metrics } = context.clone();
        let background = replica.clone();
        context.env.tasks.spawn(async move {
            if let Err(error) = clear_unfinished(&background).await {
                warn!(failed = %error, "cannot remove an incomplete snapshot");
            }
        });
        let preparation = Preparation::start(context);
        Self { env, replica, peers, layout_manager, metrics, preparation }
    }

    /// Takes a snapshot that includes all writes acknowledged before the call, and reports progress to a callback.
    ///
    /// # Errors
    /// Fails if a `required` member is down, refuses or has a full disk, or during a layout change. Partial copies are removed;
    /// unreachable members remove theirs after a timeout.
    pub(crate) async fn make(
        &self,
        name: &str,
        required: Required,
        cancel: &CancellationToken,
        report_progress: &(dyn Fn(SnapshotRoundProgress) + Send + Sync),
    ) -> Result<Manifest, String> {
        let mut attendance = Attendance::new(required);
        let began = date::rfc3339(self.env.clock.wall());
        let deadline = self.env.deadline_in(START_TIMEOUT);
        let mut tries = 0;

        let made = loop {
            let before = self.layout_manager.newest();
            // A snapshot that a purge has overtaken must fail, because it lacks the data that it was meant to keep.
            let have_only_members_changed = || {
                let layouts = before.as_ref().zip(self.layout_manager.newest());
                layouts.is_some_and(|(before, after)| *before != after && before.spec().buckets == after.spec().buckets)
            };
            match self.round(name, began.clone(), &attendance, cancel, report_progress).await {
                Ok(manifest) => break Ok(manifest),
                Err(AttemptError::Busy { .. }) if !deadline.has_passed() => {
                    report_progress(SnapshotRoundProgress {
                        step: Err(SnapshotWaitReason::Another),
                        done: 0,
                        members: 0,
                    });
                    self.env.clock.sleep(self.env.backoff(CONFLICT_BACKOFF, tries)).await;
                    tries += 1;
                }
                Err(AttemptError::StepFailed { .. }) if have_only_members_changed() && !deadline.has_passed() => {}
                Err(error) if attendance.retries_after(&error) => {
                    warn!(name, why = %error, "an attempt at a snapshot failed; will retry");
                    self.env.clock.sleep(MAX_POLL_INTERVAL).await;
                }
                Err(error) => break Err(error.to_string()),
            }
        };

        match &made {
            Ok(manifest) => {
                let new_bytes: u64 = manifest.members.iter().map(|member| member.new_bytes).sum();
                info!(name, members = manifest.members.len(), new_bytes, "created a cluster snapshot");
                self.metrics.snapshots.made.inc();
                // A backup deletes its snapshot, so it must not hide that scheduled ones fail.
                if required == Required::All {
                    let now = i64::try_from(self.env.clock.wall().0 / 1000).unwrap_or(i64::MAX);
                    self.metrics.snapshots.last.set(now);
                }
            }
            Err(reason) => {
                warn!(name, why = reason, "the snapshot failed");
                self.metrics.snapshots.failed.inc();
            }
        }
        made
    }

    async fn round(
        &self,
        name: &str,
        began: String,
        attendance: &Attendance,
        cancel: &CancellationToken,
        report_progress: &(dyn Fn(SnapshotRoundProgress) + Send + Sync),
    ) -> Result<Manifest, AttemptError> {
        let stable = cancel.run_until_cancelled(self.wait_for_stable_layout(attendance, report_progress));
        let layouts = stable.await.ok_or(AttemptError::Cancelled)??;

        let layout = &layouts.view().snapshot_layout().map_err(AttemptError::NoLayout)?;
        let up = self.peers.up();
        let absent = attendance.absent(layouts.newest(), layout, |store| store == layouts.me || up.is_up(store))?;
        let present = layouts.newest().members().iter().filter(|member| !absent.contains(&member.store));
        self.check_disks(present).await?;

        let round = SnapshotRoundId(self.env.entropy.u128());
        let mut manifest = Manifest {
            format: FORMAT,
            version: env!("CARGO_PKG_VERSION").to_owned(),
            id: participant::id_of(round),
            name: name.to_owned(),
            began,
            cluster: layout.cluster().to_string(),
            cluster_name: layout.spec().cluster_name.clone(),
            layout: layout.version(),
            newest: layout.version(),
            ..Manifest::default()
        };
        manifest.set_layout_bytes(&layout.encode());

        let drive = self.drive(&layouts, layout, &absent, round, &mut manifest, report_progress);
        let done = cancel.run_until_cancelled(drive).await.unwrap_or(Err(AttemptError::Cancelled));

        if done.is_err() {
            self.preparation.hold_transactions(&absent, false).await;
            let abandoned = SnapshotStepRequest::of_round(SnapshotRequestStep::GiveUp, round, name, layout.version());
            // Members that miss the abort time out by themselves.
            self.request_all(&layouts, &abandoned).await;
        }
        done.map(|()| manifest)
    }

    /// Waits until no owner is about to be removed. A snapshot of all members also waits until only one layout is live.
    async fn wait_for_stable_layout(
        &self,
        attendance: &Attendance,
        report_progress: &(dyn Fn(SnapshotRoundProgress) + Send + Sync),
    ) -> Result<Arc<LayoutSnapshot>, AttemptError> {
        let deadline = self.env.deadline_in(START_TIMEOUT);
        let mut checks_disks = attendance.needs_all();
        loop {
            let layouts = self.layout_manager.member_snapshot().ok_or(AttemptError::NotMember)?;
            let has_left = layouts.view().read_layout().leaving().next().is_some();
            if !has_left && (layouts.chain.live().len() == 1 || !attendance.needs_all()) {
                return Ok(layouts);
            }
            // A member with a hung disk cannot store the end of the change.
            if std::mem::take(&mut checks_disks) {
                self.check_disks(layouts.newest().members().iter()).await?;
            }

            if deadline.has_passed() {
                let waits = layouts.view().pending_steps();
                let names = waits.iter().filter_map(|(store, _)| member(&layouts, *store)).map(|member| &*member.name);
                return Err(AttemptError::LayoutChanging { waiting_for: names.map(str::to_owned).collect() });
            }
            report_progress(SnapshotRoundProgress {
                step: Err(SnapshotWaitReason::OneLayout),
                done: 0,
                members: layouts.newest().members().len() as u64,
            });
            self.env.clock.sleep(MAX_POLL_INTERVAL).await;
        }
    }

    async fn check_disks(&self, members: impl Iterator<Item = &Member>) -> Result<(), AttemptError> {
        let hung = self.preparation.find_hung_disks(members).await;
        if hung.is_empty() { Ok(()) } else { Err(AttemptError::HungDisks(hung)) }
    }

    async fn slots_of(
        &self,
        layout: &Layout,
        absent: &BTreeSet<StoreId>,
        access: SlotAccess,
    ) -> Result<SlotVersions, AttemptError> {
        if !absent.is_empty()
            && let Some(transactions) = self.replica.recovery().running_transactions()
        {
            return transactions.slots_of(layout, absent, access).await.ok_or(AttemptError::SlotsUnreadable);
        }
        Ok(SlotVersions::new())
    }

    /// Checks that no absent member has begun a transaction since its slots were `reset`. It would have changed a slot.
    async fn check_idle(
        &self,
        layout: &Layout,
        absent: &BTreeSet<StoreId>,
        reset: &SlotVersions,
    ) -> Result<(), AttemptError> {
        let now = self.slots_of(layout, absent, SlotAccess::Read).await?;
        let changed = now.iter().find(|(slot, version)| reset.get(slot) != Some(version));
        match changed.and_then(|((_, slot), _)| layout.member_by_store(slot.store)) {
            Some(index) => Err(AttemptError::AbsentMemberActive(layout.member(index).name.clone())),
            None => Ok(()),
        }
    }

    /// Takes the members that are not `absent` through the snapshot steps and records the results of those in the
    /// `recorded` layout in the manifest.
    async fn drive(
        &self,
        layouts: &LayoutSnapshot,
        recorded: &Layout,
        absent: &BTreeSet<StoreId>,
        round: SnapshotRoundId,
        manifest: &mut Manifest,
        report_progress: &(dyn Fn(SnapshotRoundProgress) + Send + Sync),
    ) -> Result<(), AttemptError> {
        let layout = layouts.newest();
        let members: Vec<Member> =
            layout.members().iter().filter(|member| !absent.contains(&member.store)).cloned().collect();

        self.preparation.hold_transactions(absent, true).await;
        let mut reset = Some(self.slots_of(layout, absent, SlotAccess::Reset).await?);
        let mut drive = SnapshotDriver::new(members.iter().map(|member| member.store).collect());
        let mut unreachable_since = BTreeMap::new();
        let mut openings = BTreeMap::new();
        let mut poll_interval = MIN_POLL_INTERVAL;
        let began = self.env.clock.now();
        // The members that were still busy after `MAX_PAUSE`, if they were a minority.
        let mut slowest = Vec::new();
        let mut last_poll = began;

        while let Some(step) = drive.step() {
            if step <= SnapshotStep::Copy && self.env.clock.now().since(began) >= COPY_TIMEOUT {
                let slow = members.iter().filter(|member| drive.pending_stores().contains(&member.store));
                let members = slow.map(|member| member.name.clone()).collect();
                return Err(AttemptError::CopyTimeout { members, timeout: COPY_TIMEOUT });
            }

            let done = members.len() - drive.pending_stores().len();
            report_progress(SnapshotRoundProgress { step: Ok(step), done: done as u64, members: members.len() as u64 });
            let request = SnapshotStepRequest::of_round(step.into(), round, &manifest.name, manifest.layout);
            // Poll finished members too, so that they do not time out.
            let targets = || {
                members
                    .iter()
                    .filter(|member| step != SnapshotStep::Finish || drive.pending_stores().contains(&member.store))
            };
            let requests = targets().map(|member| {
                let own = Manifest { member: member.name.clone(), ..manifest.clone() };
                let manifest = if step == SnapshotStep::Weigh { request.manifest.clone() } else { own.encode().into() };
                let opening = match step {
                    SnapshotStep::Open => self.env.entropy.u64(),
                    _ => openings.get(&member.store).copied().unwrap_or_default(),
                };
                self.request_step(layouts, member.store, SnapshotStepRequest { manifest, opening, ..request.clone() })
            });
            let response = join_all(requests).await;
            let targets: Vec<&Member> = targets().collect();

            // All copies are made, and these requests have ended the members' pause.
            if step == SnapshotStep::Weigh
                && let Some(reset) = reset.take()
            {
                self.check_idle(layout, absent, &reset).await?;
                self.preparation.hold_transactions(absent, false).await;
            }

            let is_busy = |reply: &Result<SnapshotStepReply, _>| !reply.as_ref().is_ok_and(|reply| !reply.working);
            let busy = targets.iter().zip(&response).filter(|(_, reply)| is_busy(reply));
            let busy: Vec<_> = busy.map(|(member, _)| member.name.clone()).collect();
            if step <= SnapshotStep::Copy && last_poll.since(began) < MAX_PAUSE && !busy.is_empty() {
                slowest = if 2 * busy.len() < members.len() { busy } else { Vec::new() };
            }
            last_poll = self.env.clock.now();

            for (member, response) in targets.into_iter().zip(response) {
                match response {
                    Ok(SnapshotStepReply { done: true, newest, bytes, new_bytes, opening, .. }) => {
                        if step == SnapshotStep::Open {
                            openings.insert(member.store, opening);
                        }
                        if step == SnapshotStep::Copy {
                            manifest.newest = manifest.newest.max(newest);
                        }
                        // Record each member once. The step may advance within this loop, which refills `waits`.
                        let first = drive.step() == Some(step) && drive.pending_stores().contains(&member.store);
                        if step == SnapshotStep::Weigh && first && recorded.member_by_store(member.store).is_some() {
                            let name = member.name.clone();
                            let store = member.store.to_string();
                            manifest.members.push(MemberCopy { name, store, bytes, new_bytes });
                            manifest.members.sort_by(|one, other| one.name.cmp(&other.name));
                        }
                        unreachable_since.remove(&member.store);
                        drive.done(member.store, step);
                    }
                    Ok(SnapshotStepReply { working: true, .. }) => drop(unreachable_since.remove(&member.store)),
                    Ok(SnapshotStepReply { busy: true, detail, .. }) => {
                        return Err(AttemptError::Busy { member: member.name.clone(), detail });
                    }
                    Ok(SnapshotStepReply { detail, .. }) if detail == PAUSE_ENDED => {
                        return Err(AttemptError::TooSlow { members: slowest });
                    }
                    Ok(SnapshotStepReply { detail, .. }) => {
                        return Err(AttemptError::StepFailed { member: member.name.clone(), detail });
                    }
                    Err(error) => {
                        let now = self.env.clock.now();
                        if now.since(*unreachable_since.entry(member.store).or_insert(now)) >= UNREACHABLE_TIMEOUT {
                            return Err(AttemptError::Unreachable { member: member.name.clone(), error });
                        }
                    }
                }
            }

            if drive.step() == Some(step) {
                self.env.clock.sleep(poll_interval).await;
                if step > SnapshotStep::Copy || last_poll.since(began) >= MAX_PAUSE {
                    poll_interval = (2 * poll_interval).min(MAX_POLL_INTERVAL);
                }
            } else {
                poll_interval = MIN_POLL_INTERVAL;
            }
        }
        Ok(())
    }

    /// Lists the snapshots stored on all members.
    pub(crate) async fn list(&self) -> Result<StoredSnapshots, String> {
        let layouts = self.layout_manager.snapshot().ok_or("this node is not in a cluster")?;

        let mut kept = StoredSnapshots::default();
        let mut by_id: BTreeMap<String, (Manifest, BTreeSet<String>)> = BTreeMap::new();
        for (member, response) in self.request_all(&layouts, &SnapshotStepRequest::default()).await {
            match response {
                Ok(SnapshotStepReply { done: true, manifests, .. }) => {
                    for manifest in manifests.iter().filter_map(|bytes| Manifest::decode(bytes).ok()) {
                        let (_, holders) = by_id.entry(manifest.id.clone()).or_insert((manifest, BTreeSet::new()));
                        holders.insert(member.name.clone());
                    }
                }
                Ok(SnapshotStepReply { detail, .. }) => kept.unheard.push((member.name.clone(), detail)),
                Err(error) => kept.unheard.push((member.name.clone(), error.to_string())),
            }
        }

        kept.snapshots = by_id.into_values().collect();
        kept.snapshots.sort_by(|(one, _), (other, _)| (&one.began, &one.name).cmp(&(&other.began, &other.name)));
        Ok(kept)
    }

    /// Removes the named snapshot from all members.
    ///
    /// # Errors
    /// Lists the members that failed, with reasons. The others have removed it.
    pub(crate) async fn remove(&self, name: &str) -> Result<(), String> {
        let layouts = self.layout_manager.snapshot().ok_or("this node is not in a cluster")?;
        let request = SnapshotStepRequest {
            step: SnapshotRequestStep::Remove.into(),
            name: name.to_owned(),
            ..SnapshotStepRequest::default()
        };

        let reason = |(member, response): (&Member, Result<SnapshotStepReply, RequestError>)| match response {
            Ok(SnapshotStepReply { done: true, .. }) => None,
            Ok(SnapshotStepReply { detail, .. }) => Some(format!("{}: {detail}", member.name)),
            Err(error) => Some(format!("{}: {error}", member.name)),
        };
        let failed: Vec<String> = self.request_all(&layouts, &request).await.into_iter().filter_map(reason).collect();
        if failed.is_empty() { Ok(()) } else { Err(failed.join("; ")) }
    }

    /// Sends a request to every member, and returns each with its reply.
    async fn request_all<'a>(
        &self,
        layouts: &'a LayoutSnapshot,
        request: &SnapshotStepRequest,
    ) -> Vec<(&'a Member, Result<SnapshotStepReply, RequestError>)> {
        let replies = join_all(layouts.member_stores().map(|store| self.request_step(layouts, store, request.clone())));
        let replies = replies.await;
        layouts.newest().members().iter().zip(replies).collect()
    }

    async fn request_step(
        &self,
        layouts: &LayoutSnapshot,
        store: StoreId,
        request: SnapshotStepRequest,
    ) -> Result<SnapshotStepReply, RequestError> {
        if store == layouts.me {
            let reply = handle_snapshot_request(&self.env, &self.replica, &self.layout_manager, request);
            return self.env.timeout(RPC_TIMEOUT, reply).await.map_err(|_| RequestError::OwnDisk);
        }

        Ok(self.peers.call(store, &request, RPC_TIMEOUT).await?)
    }
}

fn member(layouts: &LayoutSnapshot, store: StoreId) -> Option<&Member> {
    let layout = layouts.newest();
    layout.member_by_store(store).map(|index| layout.member(index))
}
