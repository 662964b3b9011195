//! Faults of a run.
//!
//! ```text
//!   planned ──▶ due ──▶ strike: choose nodes, by the plan's draw ──▶ lasts ──▶ over
//!                   └──▶ skipped: no suitable node, or too few good copies
//! ```
//!
//! One good copy of all committed records always remains, or no cluster could keep its promises: at
//! most one node at a time has a copy in doubt (see `copy_status`). Faults that damage no copy have no
//! such limit.

mod candidates;
mod certificates;
mod chain;
mod copy_status;
mod disks;
mod messages;
mod network;
mod old_copies;
mod processes;
mod replacements;
mod upgrades;

use std::time::Duration;

use quipu_protocol::access::KeyId;

use self::old_copies::OldCopy;
use crate::environment::tls::Holder;
use crate::event::EventKind;
use crate::fault_kind::Kind;
use crate::links::LinkFault;
use crate::run::Run;
use crate::scenario::FaultPlan;

pub(crate) use chain::Chain;
pub(crate) use copy_status::CopyStatus;
pub(crate) use replacements::Original;

/// A fault that has begun.
#[derive(Clone, Debug)]
pub(crate) struct ActiveFault {
    pub(crate) number: u64,
    pub(crate) kind: Kind,
    /// Time at which it is over.
    pub(crate) ends_at: Duration,
    undo: Vec<Undo>,
}

/// Action at the end of a fault.
#[derive(Clone, Debug)]
pub(crate) enum Undo {
    /// Delivers messages to these nodes as they were sent.
    EndMessageFault(Vec<u64>),
    /// Restores links.
    RestoreLinks(LinkFault),
    /// Directs a node's address to the node again.
    RestoreAddress(u64),
    /// Restores the usual latencies.
    RestoreLatency,
    /// Starts a node that has no process.
    Start(u64),
    /// Resumes a paused process, unless it has ended since.
    Resume {
        /// Its node.
        node: u64,
        /// Boot number of the process.
        boot: u64,
    },
    /// Resumes the client with this number.
    ResumeClient(u64),
    /// Suspends all machines for this long.
    Suspend(Duration),
    /// Checks that second processes did not replace these nodes, and ends them.
    CheckNotReplaced(Vec<Original>),
    /// Reconnects a replaced node with its peers, and gives it time to end by itself.
    ReconnectReplaced(Original),
    /// Checks that a replaced node has removed nothing, and gives it an empty disk.
    CheckReplaced(Original),
    /// Ends the failures of a key-value store.
    RestoreMetadata {
        /// Its node.
        node: u64,
        /// Boot number of the process at that time.
        boot: u64,
    },
    /// Checks that replicas run again that had stopped because of their key-value store.
    CheckRestarted {
        /// Their node.
        node: u64,
        /// Boot number of the process at that time.
        boot: u64,
    },
    /// Restores the usual speed of a disk.
    RestoreDisk(u64),
    /// Corrects a clock.
    RestoreClock(u64),
    /// Removes the limit of a disk's size, which its node has to notice by itself.
    RestoreSpace(u64),
    /// Cancels prepared faults of a node that have not taken effect.
    Disarm(u64),
    /// Replaces a node's disk, which is in doubt, by an empty one.
    ReplaceDisk(u64),
    /// Replaces a node's disk by an old copy of it, and `then_ms` later by an empty one.
    StartOldCopy { copy: OldCopy, then_ms: u64 },
    /// Kills the nodes that know of the commits after a copy, so that they forget them.
    KillWitnesses(OldCopy),
    /// Starts a node on that copy.
    StartUnnoticedCopy(OldCopy),
    /// Checks that a node on an old copy of its disk has ended, if one of these peers (node and
    /// boot number) could report later commits.
    CheckOldCopy { node: u64, witnesses: Vec<(u64, u64)> },
    /// Checks that a node has found and repaired bit rot. If it had no time for that, its disk is
    /// replaced.
    CheckScrubbed {
        /// The node.
        node: u64,
        /// Boot number of the process at that time.
        boot: u64,
        /// Number of complete scrubs before the fault.
        passes: u64,
    },
    /// Returns two nodes their own disks.
    SwapBack(u64, u64),
    /// Renews certificates that expire soon.
    Renew(Vec<Holder>),
    /// Has a client revoke these keys.
    Revoke(Vec<KeyId>),
    /// Ends the trust in all CAs before this one.
    RetireBefore(u64),
}

/// Effect of a fault when it began.
pub(crate) struct Strike {
    pub(crate) nodes: Vec<u64>,
    pub(crate) details: String,
    pub(crate) undo: Vec<Undo>,
}

impl Strike {
    fn on(nodes: impl IntoIterator<Item = u64>, details: impl Into<String>) -> Self {
        Self { nodes: nodes.into_iter().collect(), details: details.into(), undo: Vec::new() }
    }

    fn undone_by(mut self, undo: Undo) -> Self {
        self.undo.push(undo);
        self
    }
}

impl Run<'_> {
    /// Begins a planned fault, if possible.
    pub(crate) fn strike(&mut self, plan: &FaultPlan) {
        let mut draw = Draw::new(plan.draw);
        let struck = self
            .strike_links(plan, &mut draw)
            .or_else(|| self.strike_messages(plan, &mut draw))
            .or_else(|| self.strike_places(plan, &mut draw))
            .or_else(|| self.strike_with_a_copy(plan))
            .or_else(|| self.strike_candidates(plan, &mut draw))
            .or_else(|| self.strike_certificates(plan, &mut draw))
            .or_else(|| self.strike_builds(plan, &mut draw))
            .or_else(|| self.strike_processes(plan, &mut draw));
        if let Some(strike) = struck.or_else(|| self.strike_disks(plan, &mut draw)) {
            self.begin(plan, strike);
        }
    }

    /// Records a fault that has struck.
    fn begin(&mut self, plan: &FaultPlan, strike: Strike) {
        if plan.kind.may_stop() {
            self.may_stop.extend(&strike.nodes);
        }
        let now = self.now();
        let hit = self.history.pending() > 0;
        self.recorder.count(plan.kind, |struck| {
            struck.fired += 1;
            struck.hit += u64::from(hit);
        });
        self.recorder.event(
            now,
            EventKind::FaultBegins {
                fault: plan.number,
                kind: plan.kind.name().to_owned(),
                nodes: strike.nodes,
                details: strike.details,
            },
        );
        self.active.push(ActiveFault {
            number: plan.number,
            kind: plan.kind,
            ends_at: now + Duration::from_millis(plan.lasts_ms),
            undo: strike.undo,
        });
        if self.active.len() > 1 {
            for undo in self.active.iter_mut().flat_map(|fault| &mut fault.undo) {
                if let Undo::StartOldCopy { copy, .. } = undo {
                    copy.peers.clear();
                }
            }
        }
    }

    /// Ends the faults that are over; if the run is `healing`, all of them, without their waits.
    pub(crate) fn end_faults(&mut self, healing: bool) {
        let now = self.now();
        let (over, lasting): (Vec<_>, Vec<_>) =
            std::mem::take(&mut self.active).into_iter().partition(|fault| healing || fault.ends_at <= now);
        self.active = lasting;
        for fault in over {
            self.recorder.event(now, EventKind::FaultEnds { fault: fault.number });
            for undo in fault.undo {
                self.undo(fault.number, fault.kind, undo, healing);
            }
        }
    }

    fn undo(&mut self, number: u64, kind: Kind, undo: Undo, healing: bool) {
        match undo {
            Undo::EndMessageFault(nodes) => self.end_message_fault(number, &nodes),
            Undo::RestoreLinks(fault) => self.cluster.links.undo(&self.cluster.sim, &fault),
            Undo::RestoreAddress(node) => self.cluster.pass_address(node, false),
            Undo::RestoreLatency => self.restore_latency(),
            Undo::Start(node) => self.start_if_down(node),
            Undo::Resume { node, boot } => self.resume(node, boot),
            Undo::ResumeClient(client) => self.cluster.resume_client(client),
            Undo::RestoreDisk(node) => {
                let behaviour = &self.cluster.nodes[&node].behaviour;
                behaviour.slow_down(1);
                behaviour.stall(false);
            }
            Undo::RestoreClock(node) => self.cluster.nodes[&node].host.wall.set_off_by(0),
            Undo::RestoreSpace(node) => self.cluster.nodes[&node].disk().limit_bytes(None),
            Undo::Disarm(node) => {
                self.cluster.nodes[&node].behaviour.disarm();
                self.armed.borrow_mut().retain(|armed| armed.node != node);
            }
            Undo::ReplaceDisk(node) => self.replace_disk(node),
            // Without its peers the node cannot notice it, as the guarantees say.
            Undo::StartOldCopy { copy, .. } if healing || !self.can_be_noticed(&copy) => {
                self.replace_disk(copy.node);
            }
            Undo::StartOldCopy { copy, then_ms } => {
                let witnesses = if self.is_calm_around(copy.node) { self.witnesses(&copy) } else { Vec::new() };
                self.start_old_copy(&copy);
                // The node refuses the old disk; then the operator replaces it.
                let ends_at = self.now() + Duration::from_millis(then_ms);
                let undo = vec![Undo::CheckOldCopy { node: copy.node, witnesses }, Undo::ReplaceDisk(copy.node)];
                self.active.push(ActiveFault { number, kind, ends_at, undo });
            }
            Undo::KillWitnesses(copy) | Undo::StartUnnoticedCopy(copy) if healing => self.discard_copy(&copy),
            Undo::KillWitnesses(copy) => self.kill_witnesses(number, copy),
            Undo::StartUnnoticedCopy(copy) => self.start_unnoticed_copy(number, &copy),
            Undo::CheckOldCopy { node, witnesses } => self.judge_old_copy(node, &witnesses),
            Undo::CheckScrubbed { node, boot, passes } => self.judge_rot(node, boot, passes),
            Undo::SwapBack(one, other) => self.swap_disks(one, other),
            Undo::Renew(_) | Undo::Revoke(_) | Undo::RetireBefore(_) => self.complete_rotation(undo, healing),
            Undo::Suspend(length) => self.cluster.suspend(length),
            Undo::CheckNotReplaced(originals) => self.judge_unreplaced(&originals),
            Undo::ReconnectReplaced(original) => {
                let ends_at = self.now() + if healing { Duration::ZERO } else { replacements::END_TIMEOUT };
                self.active.push(ActiveFault { number, kind, ends_at, undo: vec![Undo::CheckReplaced(original)] });
            }
            Undo::CheckReplaced(original) => self.judge_replaced(&original),
            Undo::RestoreMetadata { node, boot } => {
                self.cluster.nodes[&node].metadata.fail(None);
                if !healing {
                    let ends_at = self.now() + disks::RESTART_TIMEOUT;
                    self.active.push(ActiveFault {
                        number,
                        kind,
                        ends_at,
                        undo: vec![Undo::CheckRestarted { node, boot }],
                    });
                }
            }
            // Healing ends the wait early, when the replicas cannot be judged yet.
            Undo::CheckRestarted { .. } if healing => {}
            Undo::CheckRestarted { node, boot } => self.judge_restarted_replicas(node, boot),
        }
    }
}

/// Random choices of one fault.
pub(crate) struct Draw(u64);

impl Draw {
    pub(crate) fn new(draw: u64) -> Self {
        Self(draw)
    }

    /// The next 64 bits (SplitMix64, by Steele, Lea and Flood).
    pub(crate) fn next(&mut self) -> u64 {
        self.0 = self.0.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let mut mixed = self.0;
        mixed = (mixed ^ (mixed >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        mixed = (mixed ^ (mixed >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        mixed ^ (mixed >> 31)
    }

    /// A number in `0..bound`.
    pub(crate) fn below(&mut self, bound: u64) -> u64 {
        self.next() % bound.max(1)
    }

    /// Random element, if there is any.
    pub(crate) fn one<T: Clone>(&mut self, of: &[T]) -> Option<T> {
        if of.is_empty() { None } else { Some(of[self.index(of.len())].clone()) }
    }

    /// Random part of the elements, neither empty nor complete if possible.
    pub(crate) fn some<T: Clone>(&mut self, of: &[T]) -> Vec<T> {
        let mut left = of.to_vec();
        let count = 1 + self.index(of.len().saturating_sub(1).max(1));
        let mut chosen = Vec::new();
        while chosen.len() < count && !left.is_empty() {
            let at = self.index(left.len());
            chosen.push(left.remove(at));
        }
        chosen
    }

    fn index(&mut self, length: usize) -> usize {
        usize::try_from(self.below(length as u64)).expect("an index")
    }
}
