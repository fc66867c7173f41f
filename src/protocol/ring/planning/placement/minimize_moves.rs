//! Local search that removes unnecessary replica moves from finished owner lists.
//!
//! A *step* replaces one owner of a partition over a span of list lengths n. The owner swaps places with the one after
//! the span or, if the span reaches the end of the list, is replaced by an unlisted member. A step that undoes a move
//! leaves one member with a surplus and one with a deficit. A breadth-first search finds a path of steps over the same
//! span that cancels this without adding moves, using slack in the load bounds where available. Loads stay unchanged or
//! in bounds at every n and each path reduces total moves, so the search terminates.
//!
//! The search gets stuck if two spans must change together, so the lists are perturbed a few times with cost-neutral
//! paths chosen by a fixed hash. It stops early at the lower bound on moves; otherwise the result is a local optimum.

use std::collections::VecDeque;
use std::ops::Range;

use super::{FREE, Placement, rendezvous_hash};
use crate::protocol::types::PartitionId;

/// Replacement of owner `leaves` by `comes` in one partition, over a span of list lengths.
#[derive(Clone, Copy)]
struct Step {
    partition: usize,
    outgoing: usize,
    incoming: usize,
}

/// How the path search reached a member.
#[derive(Clone, Copy)]
enum Reached {
    By(Step),
    /// Through slack: the given member keeps an extra partition, so the reached one can have one fewer.
    Slack(usize),
}

/// Number of perturbation rounds. Four achieve most of the benefit of eight.
const PERTURBATIONS: u32 = 4;
/// Problem size (members times slots) above which perturbation is too slow and is skipped.
const MAX_PERTURBED_SIZE: usize = 2_000_000;

/// The kind of path that a sweep looks for.
#[derive(Clone, Copy)]
enum Sweep {
    /// Paths that undo a move.
    UndoMoves,
    /// Paths that leave the number of moves unchanged, to escape a local optimum. The field seeds their random choice.
    Perturb(u32),
}

impl Placement<'_> {
    pub(super) fn minimize_moves(&mut self) {
        if self.old.iter().all(|owner| *owner == FREE) {
            return;
        }

        let mut owned = vec![vec![Vec::new(); self.shape.len()]; self.width];
        for (index, owner) in self.lists.iter().enumerate() {
            owned[index % self.width][*owner].push(index / self.width);
        }

        let perturbations = if self.shape.len() * self.lists.len() <= MAX_PERTURBED_SIZE { PERTURBATIONS } else { 0 };
        for perturbation in 0..=perturbations {
            while !self.has_minimal_moves() && self.sweep(Sweep::UndoMoves, &mut owned) {}
            if perturbation == perturbations || self.has_minimal_moves() {
                return;
            }
            self.sweep(Sweep::Perturb(perturbation), &mut owned);
        }
    }

    /// Returns whether the moves at every n meet the lower bound: the larger of the vacated slots and the members'
    /// total deficit.
    fn has_minimal_moves(&self) -> bool {
        (0..self.width).all(|n| {
            let mut previous = vec![0; self.shape.len()];
            let mut moved = 0;
            let mut lost = 0;
            for (list, old) in self.lists.chunks(self.width).zip(self.old.chunks(self.width)) {
                moved += list[..=n].iter().filter(|owner| !old[..=n].contains(owner)).count();
                for owner in &old[..=n] {
                    match previous.get_mut(*owner) {
                        Some(previous) => *previous += 1,
                        None => lost += 1,
                    }
                }
            }

            let lack: usize =
                self.bounds[n].iter().zip(previous).map(|((min, _), previous)| min.saturating_sub(previous)).sum();
            moved <= lost.max(lack)
        })
    }

    /// Tries every span of every partition with a moved replica. Returns whether anything changed.
    fn sweep(&mut self, sweep: Sweep, owned: &mut [Vec<Vec<usize>>]) -> bool {
        let mut taken = false;
        for start in 0..self.width {
            for end in start + 1..=self.width {
                for partition in 0..self.shape.q {
                    let list = partition * self.width..(partition + 1) * self.width;
                    let now = &self.lists[list.clone()];
                    let old = &self.old[list];
                    let moved = (0..self.width).any(|n| !old[..=n].contains(&now[n]));
                    taken |= moved && self.improve(partition, start..end, sweep, owned);
                }
            }
        }
        taken
    }

    /// Applies a step to `partition` over `span` if a compensating path exists.
    fn improve(&mut self, partition: usize, span: Range<usize>, sweep: Sweep, owned: &mut [Vec<Vec<usize>>]) -> bool {
        let outgoing = self.lists[partition * self.width + span.start];
        let mut recipients: Vec<usize> = self.successors(partition, &span).collect();
        let mut max_cost = -1;
        if let Sweep::Perturb(number) = sweep {
            let salt = u128::from(number) << 32 | (span.start << 16 | span.end) as u128;
            let drawn = rendezvous_hash(PartitionId(u32::try_from(partition).unwrap_or(u32::MAX)), salt);
            if drawn & 1 == 0 {
                return false;
            }
            if span.end == self.width {
                recipients.push((drawn >> 1) as usize % self.shape.len());
            }
            max_cost = 0;
        }

        for incoming in recipients {
            let step = Step { partition, outgoing, incoming };
            if self.move_delta(step, &span) <= max_cost
                && self.allowed(step, &span)
                && let Some(chain) = self.find_path(incoming, outgoing, &span, &owned[span.start])
            {
                self.apply_step(step, &span, owned);
                chain.into_iter().for_each(|step| self.apply_step(step, &span, owned));
                return true;
            }
        }
        false
    }

    /// Returns the members that could take the first slot of `span` without a copy: the owner after the span, or else
    /// the former owners.
    fn successors(&self, partition: usize, span: &Range<usize>) -> impl Iterator<Item = usize> {
        let first = partition * self.width;
        let to_the_end = span.end == self.width;
        let former = if to_the_end { &self.old[first..][..self.width] } else { &[] };
        let next = if to_the_end { None } else { Some(self.lists[first + span.end]) };
        former.iter().copied().filter(|owner| *owner != FREE).chain(next)
    }

    /// Returns the change in replica moves caused by a step, summed over the span.
    fn move_delta(&self, step: Step, span: &Range<usize>) -> i64 {
        let old = &self.old[step.partition * self.width..][..self.width];
        let moved = |owner: usize| span.clone().filter(|n| !old[..=*n].contains(&owner)).count() as i64;
        moved(step.incoming) - moved(step.outgoing)
    }

    /// Returns whether a step satisfies the uniqueness and zone constraints.
    fn allowed(&self, step: Step, span: &Range<usize>) -> bool {
        let list = &self.lists[step.partition * self.width..][..self.width];
        let zone = |member: usize| self.shape.zones[member];
        let listed = if span.end == self.width { list } else { &list[..span.end] };
        !listed.contains(&step.incoming)
            && (zone(step.incoming) == zone(step.outgoing)
                || span.clone().all(|n| {
                    list[..=n].iter().filter(|owner| zone(**owner) == zone(step.incoming)).count() < self.zone_caps[n]
                }))
    }

    fn apply_step(&mut self, step: Step, span: &Range<usize>, owned: &mut [Vec<Vec<usize>>]) {
        let to_the_end = span.end == self.width;
        let mut put = |position: usize, from: usize, to: usize| {
            self.set_slot(step.partition, position, to);
            owned[position][from].retain(|partition| *partition != step.partition);
            owned[position][to].push(step.partition);
        };
        put(span.start, step.outgoing, step.incoming);
        if !to_the_end {
            put(span.end, step.incoming, step.outgoing);
        }
    }

    /// Finds steps that shift one unit of load from `from` to `to` over the span.
    fn find_path(&self, from: usize, to: usize, span: &Range<usize>, owned: &[Vec<usize>]) -> Option<Vec<Step>> {
        let mut reached: Vec<Option<Reached>> = vec![None; self.shape.len()];
        let mut unreached: Vec<usize> = (0..self.shape.len()).filter(|member| *member != from).collect();
        let mut queue = VecDeque::from([from]);
        let mut has_capacity = true;
        while let Some(outgoing) = queue.pop_front() {
            if has_capacity && self.stays_in_bounds(outgoing, span, 1) {
                has_capacity = false;
                for member in unreached.extract_if(.., |member| self.stays_in_bounds(*member, span, -1)) {
                    reached[member] = Some(Reached::Slack(outgoing));
                    queue.push_back(member);
                }
            }

            for partition in &owned[outgoing] {
                if reached[to].is_some() {
                    return Some(self.reconstruct_path(from, to, &reached));
                }
                let step = |incoming: usize| Step { partition: *partition, outgoing, incoming };
                let passable = |incoming: usize| {
                    let step = step(incoming);
                    self.move_delta(step, span) <= 0 && self.allowed(step, span)
                };

                // A former owner's slot can go at no cost only to another former owner.
                let moved =
                    span.end == self.width && !self.old[partition * self.width..][..=span.start].contains(&outgoing);
                if moved {
                    for member in unreached.extract_if(.., |member| passable(*member)) {
                        reached[member] = Some(Reached::By(step(member)));
                        queue.push_back(member);
                    }
                } else {
                    for member in self.successors(*partition, span) {
                        if member != from && reached[member].is_none() && passable(member) {
                            reached[member] = Some(Reached::By(step(member)));
                            unreached.retain(|other| *other != member);
                            queue.push_back(member);
                        }
                    }
                }
            }
        }
        reached[to].is_some().then(|| self.reconstruct_path(from, to, &reached))
    }

    fn reconstruct_path(&self, from: usize, to: usize, reached: &[Option<Reached>]) -> Vec<Step> {
        let mut steps = Vec::new();
        let mut at = to;
        while at != from
            && let Some(via) = reached[at]
        {
            at = match via {
                Reached::By(step) => {
                    steps.push(step);
                    step.outgoing
                }
                Reached::Slack(owner) => owner,
            };
        }
        steps
    }

    /// Returns whether a member's loads stay in bounds over the span after adding `change`.
    fn stays_in_bounds(&self, member: usize, span: &Range<usize>, change: i64) -> bool {
        span.clone().all(|n| {
            let (min, max) = self.bounds[n][member];
            (min as i64..=max as i64).contains(&(self.loads[n][member] as i64 + change))
        })
    }
}
