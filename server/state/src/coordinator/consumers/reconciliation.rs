//! Consumer groups under `group.protocol=consumer` (KIP-848). The coordinator assigns, and no member waits for all others.
//!
//! ```text
//!   a member or a subscription changes ─▶ new generation, new targets
//!   each member, in its heartbeats:  releases what it loses ─▶ epoch = generation ─▶ gets what others have released
//! ```
//!
//! A member's progress has three sets of partitions. Its *target* is what the assignor has planned for it. It may read the
//! *assigned* ones. It has to release the *revoked* ones, and reports that by no longer listing them as owned.
//!
//! # Invariant
//! A partition is assigned to, or being released by, at most one member.

use std::collections::BTreeSet;

use quipu_formats::stored::consumer_group_command::Reconcile;
use quipu_formats::stored::{Consumer, ConsumerId, MemberProgress, TopicPartition};
use quipu_protocol::v1::ConsumerGroupState::{CompletingRebalance, Empty, Stable};

use super::group::{ConsumerGroup, Fits, PARTITION_BYTES, bytes_of, is_classic};
use super::targets;
use super::usage::Usage;
use crate::coordinator::{ConsumerRefusal, Refused};

/// Epoch in the heartbeat of a member that joins.
const JOINS: i32 = 0;
/// Epoch in the heartbeat of a member that leaves for good.
const LEAVES: i32 = -1;
/// Epoch of a static member that has stopped, and whose successor will take its partitions.
const WILL_RETURN: i32 = -2;

/// The state of a member's client, as one of its requests reports it.
#[derive(Clone, Copy)]
pub(super) struct Report<'a> {
    /// Partitions that it is reading; `None` if the request does not list them.
    pub(super) owned: Option<&'a [TopicPartition]>,
    /// True if it begins anew, so that commits under earlier epochs are those of a predecessor.
    pub(super) is_new_process: bool,
}

impl ConsumerGroup {
    /// Returns true if a heartbeat only renews its member's session, so that it needs no entry.
    pub(in crate::coordinator) fn is_unchanged_by(&self, sender: &ConsumerId, heartbeat: &Reconcile) -> bool {
        let Some(known) = self.members.get(&sender.member) else { return false };
        let Some(progress) = &known.progress else { return false };
        if sender.generation <= JOINS || sender.generation != progress.epoch {
            return false;
        }
        let advanced = self.advance(progress.clone(), owned_in(heartbeat));
        let member_after = Consumer { progress: Some(advanced), ..heartbeat.member.clone().unwrap_or_default() };
        member_after == *known
    }

    /// Applies a heartbeat. The first join of a classic consumer group with members upgrades it.
    pub(super) fn reconcile(
        &mut self,
        sender: &ConsumerId,
        heartbeat: &Reconcile,
        fits: Fits<'_>,
    ) -> Result<(), Refused> {
        if !self.is_server_assigned && !self.members.is_empty() {
            return self.upgrade_and_join(sender, heartbeat, fits);
        }
        if sender.generation < JOINS {
            return self.leave(sender);
        }
        let predecessor = if sender.generation == JOINS {
            self.replaced_by_join(sender)?.cloned()
        } else {
            Some(self.continued_by(sender, heartbeat)?.clone())
        };
        let member = Consumer { id: sender.member.clone(), ..heartbeat.member.clone().unwrap_or_default() };
        let report = Report { owned: owned_in(heartbeat), is_new_process: sender.generation == JOINS };
        self.take_step(predecessor.as_ref(), member, report, fits)
    }

    /// Upgrades a classic consumer group, and applies a join. It works on a copy, so that a refused join upgrades nothing.
    fn upgrade_and_join(&mut self, sender: &ConsumerId, heartbeat: &Reconcile, fits: Fits<'_>) -> Result<(), Refused> {
        if sender.generation != JOINS {
            return Err(ConsumerRefusal::ClassicGroup.into());
        }
        // The upgrade is missing if the classic members have arrived after the join was put together.
        let upgrade = heartbeat.upgrade.as_ref().ok_or(ConsumerRefusal::Rebalancing)?;
        let mut upgraded = self.upgraded(upgrade)?;
        upgraded.reconcile(sender, heartbeat, fits)?;
        // A static member that replaces a classic one with the same subscription has not caused new targets.
        if upgraded.generation == self.generation {
            upgraded.assign_targets();
        }
        *self = upgraded;
        Ok(())
    }

    /// Moves a member of either protocol on.
    ///
    /// 1. The member replaces its predecessor, and keeps its progress.
    /// 2. A new member or a changed subscription begins a generation, with new targets for all members.
    /// 3. The member takes its next step towards its target.
    pub(super) fn take_step(
        &mut self,
        predecessor: Option<&Consumer>,
        member: Consumer,
        report: Report<'_>,
        fits: Fits<'_>,
    ) -> Result<(), Refused> {
        let id = member.id.clone();
        let progress = predecessor.and_then(|former| former.progress.clone()).unwrap_or_default();
        let keeps_targets = predecessor.is_some_and(|former| former.subscription == member.subscription);
        self.replace_member(predecessor, Consumer { progress: Some(progress), ..member }, fits)?;

        if !keeps_targets {
            self.assign_targets();
        }

        let progress = self.members[&id].progress.clone().unwrap_or_default();
        let mut progress = self.advance(progress, report.owned);
        if report.is_new_process {
            progress.commits_from = progress.epoch;
        }
        let member = self.members.get_mut(&id).expect("the sender has just become a member");
        member.progress = Some(progress);
        self.update_state();
        Ok(())
    }

    /// Returns the member that a join replaces: one with the same id, or a static one that has announced its return.
    /// A classic member cannot announce that, so that it is replaced at once, as by a classic successor.
    fn replaced_by_join(&self, sender: &ConsumerId) -> Result<Option<&Consumer>, Refused> {
        let with_same_id = self.members.get(&sender.member);
        let with_same_instance = sender.instance.as_deref().and_then(|instance| self.static_member(instance));
        let Some(other) = with_same_instance.filter(|other| other.id != sender.member) else {
            return Ok(with_same_id);
        };
        let has_stopped = other.progress.as_ref().is_some_and(|progress| progress.epoch == WILL_RETURN);
        if with_same_id.is_some() || !(has_stopped || is_classic(other)) {
            return Err(ConsumerRefusal::UnreleasedInstance.into());
        }
        Ok(Some(other))
    }

    /// Returns the member that has sent a heartbeat, unless the heartbeat's epoch is fenced.
    fn continued_by(&self, sender: &ConsumerId, heartbeat: &Reconcile) -> Result<&Consumer, Refused> {
        let member = self.member(&sender.member, sender.instance.as_deref())?;
        if is_classic(member) {
            return Err(Refused::UnknownMember);
        }
        let progress = member.progress.as_ref().ok_or(ConsumerRefusal::FencedEpoch)?;
        // The answer with the present epoch may have been lost. That is harmless if the member reads only its own partitions.
        let has_missed_an_answer = sender.generation == progress.previous_epoch
            && heartbeat.reports_owned
            && heartbeat.owned.iter().all(|owned| has(&progress.assigned, owned));
        if sender.generation != progress.epoch && !has_missed_an_answer {
            return Err(ConsumerRefusal::FencedEpoch.into());
        }
        Ok(member)
    }

    /// Puts `member` in the place of `former`. Fails if the consumer group would exceed a limit with all the partitions
    /// that its members then subscribe to.
    fn replace_member(&mut self, former: Option<&Consumer>, member: Consumer, fits: Fits<'_>) -> Result<(), Refused> {
        let members: Vec<&Consumer> = self.members_without(former).chain([&member]).collect();
        let counts = targets::partition_counts(members.iter().copied());
        let partitions: usize = counts.values().map(|count| *count as usize).sum();
        let bytes = self.bytes + bytes_of(&member) - former.map_or(0, bytes_of);
        fits(Usage { members: members.len(), bytes: bytes + partitions * PARTITION_BYTES, ..self.usage() })?;

        self.bytes = bytes;
        self.is_server_assigned = true;
        self.protocol_type = "consumer".to_owned();
        if let Some(former) = former {
            self.members.remove(&former.id);
        }
        self.members.insert(member.id.clone(), member);
        Ok(())
    }

    /// Removes a member. A static one that will return keeps its partitions until its session ends.
    fn leave(&mut self, sender: &ConsumerId) -> Result<(), Refused> {
        let is_static = self.member(&sender.member, sender.instance.as_deref())?.instance.is_some();
        if !is_static || sender.generation == LEAVES {
            self.remove(std::slice::from_ref(&sender.member));
            return Ok(());
        }
        if let Some(member) = self.members.get_mut(&sender.member)
            && let Some(progress) = &mut member.progress
        {
            progress.epoch = WILL_RETURN;
            progress.previous_epoch = WILL_RETURN;
            progress.revoked = Vec::new();
            self.update_state();
        }
        Ok(())
    }

    /// Returns the progress of a member after its next step towards its target.
    ///
    /// 1. While it may still read a revoked partition, nothing changes.
    /// 2. If it may read assigned partitions that are no longer its target, these are revoked, and it keeps its epoch.
    /// 3. Otherwise its epoch becomes the generation, and it gets the partitions of its target that no other member has.
    pub(super) fn advance(&self, mut progress: MemberProgress, owned: Option<&[TopicPartition]>) -> MemberProgress {
        if may_read_any(owned, &progress.revoked) || self.has_arrived(&progress) {
            return progress;
        }

        let released = std::mem::take(&mut progress.revoked);
        let (kept, lost): (Vec<_>, Vec<_>) =
            progress.assigned.iter().partition(|partition| has(&progress.target, partition));
        if may_read_any(owned, &lost) {
            // The released partitions stay revoked: until its epoch ends, the member could still commit their offsets.
            let mut revoked = [lost, released].concat();
            revoked.sort_unstable();
            return MemberProgress { assigned: kept, revoked, ..progress };
        }

        if !released.is_empty() || !lost.is_empty() {
            progress.commits_from = self.generation;
        }
        if progress.epoch != self.generation {
            progress.previous_epoch = progress.epoch;
            progress.epoch = self.generation;
        }
        let was_own = |partition: &TopicPartition| has(&kept, partition) || has(&released, partition);
        let held_by_others: BTreeSet<&TopicPartition> = self
            .held_partitions()
            .filter(|partition| has(&progress.target, partition) && !was_own(partition))
            .collect();
        progress.assigned =
            progress.target.iter().filter(|partition| !held_by_others.contains(partition)).copied().collect();
        progress
    }

    /// Returns the partitions that are assigned to any member, or that any member has to release.
    fn held_partitions(&self) -> impl Iterator<Item = &TopicPartition> {
        self.progresses().flat_map(|progress| progress.assigned.iter().chain(&progress.revoked))
    }

    pub(super) fn progresses(&self) -> impl Iterator<Item = &MemberProgress> {
        self.members.values().filter_map(|member| member.progress.as_ref())
    }

    /// Returns true if a member has reached its target in the present generation, and has nothing left to release.
    fn has_arrived(&self, progress: &MemberProgress) -> bool {
        progress.epoch == self.generation && progress.assigned == progress.target && progress.revoked.is_empty()
    }

    /// Begins a generation, with a new target for each member.
    pub(super) fn assign_targets(&mut self) {
        let mut members: Vec<_> = self.members.values_mut().collect();
        // Static members come first, as in Kafka. So their ranges do not depend on the ids of the others.
        members.sort_by_cached_key(|member| (member.instance.is_none(), member.instance.clone()));
        let subscribers: Vec<&Consumer> = members.iter().map(|member| &**member).collect();
        let assignor = targets::preferred_assignor(&subscribers);
        let targets = targets::compute(assignor, &subscribers);
        assert_eq!(targets.len(), members.len(), "the numbers of targets and of members differ");
        for (member, target) in members.into_iter().zip(targets) {
            member.progress.get_or_insert_default().target = target;
        }
        self.generation = self.generation.saturating_add(1);
        self.protocol = assignor.name().to_owned();
        self.update_state();
    }

    fn update_state(&mut self) {
        let state = if self.members.is_empty() {
            Empty
        } else if self.progresses().all(|progress| self.has_arrived(progress)) {
            Stable
        } else {
            CompletingRebalance
        };
        self.enter(state);
    }
}

/// Returns the partitions that the sender of `heartbeat` is reading, if it lists them.
fn owned_in(heartbeat: &Reconcile) -> Option<&[TopicPartition]> {
    heartbeat.reports_owned.then_some(&heartbeat.owned)
}

/// Returns true if a member may read one of these sorted partitions. Without a list of the `owned` ones, it may read all.
fn may_read_any(owned: Option<&[TopicPartition]>, partitions: &[TopicPartition]) -> bool {
    if partitions.is_empty() {
        return false;
    }
    owned.is_none_or(|owned| owned.iter().any(|partition| has(partitions, partition)))
}

fn has(sorted: &[TopicPartition], partition: &TopicPartition) -> bool {
    sorted.binary_search(partition).is_ok()
}
