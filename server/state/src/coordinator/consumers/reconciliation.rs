//! Groups under `group.protocol=consumer` (KIP-848). The coordinator assigns, and no member waits for all others.
//!
//! ```text
//!   a member or a subscription changes ─▶ new generation, new targets
//!   each member, in its heartbeats:  releases what it loses ─▶ epoch = generation ─▶ gets what others have released
//! ```
//!
//! Invariant: A partition is assigned to, or being released by, at most one member.

use std::collections::BTreeSet;

use quipu_formats::stored::consumer_group_command::Reconcile;
use quipu_formats::stored::{Consumer, ConsumerId, MemberProgress, TopicPartition};
use quipu_protocol::v1::ConsumerGroupState::{CompletingRebalance, Empty, Stable};

use super::group::{ConsumerGroup, Fits, PARTITION_BYTES, bytes_of};
use super::targets;
use super::usage::Usage;
use crate::coordinator::{ConsumerRefusal, Refused};

/// Epochs with a special meaning.
const JOINS: i32 = 0;
const LEAVES: i32 = -1;
const WILL_RETURN: i32 = -2;

impl ConsumerGroup {
    /// Returns true if a heartbeat only renews its member's session.
    pub(in crate::coordinator) fn is_unchanged_by(&self, sender: &ConsumerId, heartbeat: &Reconcile) -> bool {
        let Some(known @ Consumer { progress: Some(progress), .. }) = self.members.get(&sender.member) else {
            return false;
        };
        let next = || Consumer {
            progress: Some(self.advance(progress.clone(), heartbeat)),
            ..heartbeat.member.clone().unwrap_or_default()
        };
        sender.generation > JOINS && sender.generation == progress.epoch && next() == *known
    }

    pub(super) fn reconcile(
        &mut self,
        sender: &ConsumerId,
        heartbeat: &Reconcile,
        fits: Fits<'_>,
    ) -> Result<(), Refused> {
        if !self.is_server_assigned && !self.members.is_empty() {
            return Err(ConsumerRefusal::ClassicGroup.into());
        }
        if sender.generation < JOINS {
            return self.leave(sender);
        }
        let before = self.known_as(sender, heartbeat)?.cloned();
        let progress = before.as_ref().and_then(|before| before.progress.clone()).unwrap_or_default();
        let member = Consumer {
            id: sender.member.clone(),
            progress: Some(progress),
            ..heartbeat.member.clone().unwrap_or_default()
        };
        let members = || {
            self.members
                .values()
                .filter(|other| before.as_ref().is_none_or(|before| before.id != other.id))
                .chain([&member])
        };
        let bytes = self.bytes + bytes_of(&member) - before.as_ref().map_or(0, bytes_of);
        let partitions: usize = targets::partition_counts(members()).values().map(|count| *count as usize).sum();
        fits(Usage { members: members().count(), bytes: bytes + partitions * PARTITION_BYTES, ..self.usage() })?;

        self.bytes = bytes;
        self.is_server_assigned = true;
        self.protocol_type = "consumer".to_owned();
        let removed = before.and_then(|before| self.members.remove(&before.id));
        let is_same = removed.is_some_and(|removed| removed.subscription == member.subscription);
        self.members.insert(member.id.clone(), member);
        if !is_same {
            self.assign_targets();
        }
        let mut progress = self.advance(self.members[&sender.member].progress.clone().unwrap_or_default(), heartbeat);
        if sender.generation == JOINS {
            progress.commits_from = progress.epoch;
        }
        self.members.entry(sender.member.clone()).and_modify(|member| member.progress = Some(progress));
        self.update_state();
        Ok(())
    }

    /// The member that a heartbeat continues or replaces.
    fn known_as(&self, sender: &ConsumerId, heartbeat: &Reconcile) -> Result<Option<&Consumer>, Refused> {
        if sender.generation == JOINS {
            let known = self.members.get(&sender.member);
            return match sender
                .instance
                .as_deref()
                .and_then(|instance| self.static_member(instance))
                .filter(|other| other.id != sender.member)
            {
                None => Ok(known),
                Some(away)
                    if known.is_none()
                        && away.progress.as_ref().is_some_and(|progress| progress.epoch == WILL_RETURN) =>
                {
                    Ok(Some(away))
                }
                Some(_) => Err(ConsumerRefusal::UnreleasedInstance.into()),
            };
        }
        let member = self.member(&sender.member, sender.instance.as_deref())?;
        let missed_an_answer = |progress: &MemberProgress| {
            sender.generation == progress.previous_epoch
                && heartbeat.reports_owned
                && heartbeat.owned.iter().all(|owned| has(&progress.assigned, owned))
        };
        let is_current = member
            .progress
            .as_ref()
            .is_some_and(|progress| sender.generation == progress.epoch || missed_an_answer(progress));
        if is_current { Ok(Some(member)) } else { Err(ConsumerRefusal::FencedEpoch.into()) }
    }

    /// A static member that will return keeps its partitions until its session ends.
    fn leave(&mut self, sender: &ConsumerId) -> Result<(), Refused> {
        if self.member(&sender.member, sender.instance.as_deref())?.instance.is_none() || sender.generation == LEAVES {
            self.remove(std::slice::from_ref(&sender.member));
        } else if let Some(progress) = self.members.get_mut(&sender.member).and_then(|member| member.progress.as_mut())
        {
            progress.epoch = WILL_RETURN;
            progress.previous_epoch = WILL_RETURN;
            progress.revoked = Vec::new();
            self.update_state();
        }
        Ok(())
    }

    /// The next step of a member towards its target.
    fn advance(&self, mut member: MemberProgress, heartbeat: &Reconcile) -> MemberProgress {
        let may_read = |some: &[TopicPartition]| {
            !some.is_empty()
                && (!heartbeat.reports_owned || heartbeat.owned.iter().any(|partition| has(some, partition)))
        };
        if may_read(&member.revoked) || self.has_arrived(&member) {
            return member;
        }
        let released = std::mem::take(&mut member.revoked);
        let (kept, lost): (Vec<_>, Vec<_>) =
            member.assigned.iter().partition(|partition| has(&member.target, partition));
        if may_read(&lost) {
            // Until its epoch ends, it could still commit offsets of the released ones.
            let mut revoked = [lost, released].concat();
            revoked.sort_unstable();
            return MemberProgress { assigned: kept, revoked, ..member };
        }
        if !released.is_empty() || !lost.is_empty() {
            member.commits_from = self.generation;
        }
        if member.epoch != self.generation {
            member.previous_epoch = std::mem::replace(&mut member.epoch, self.generation);
        }
        let held = self
            .members
            .values()
            .flat_map(|other| &other.progress)
            .flat_map(|progress| progress.assigned.iter().chain(&progress.revoked));
        let awaited: BTreeSet<_> = held
            .filter(|partition| has(&member.target, partition) && !has(&kept, partition) && !has(&released, partition))
            .collect();
        member.assigned = member.target.iter().filter(|partition| !awaited.contains(partition)).copied().collect();
        member
    }

    fn has_arrived(&self, member: &MemberProgress) -> bool {
        member.epoch == self.generation && member.assigned == member.target && member.revoked.is_empty()
    }

    /// Begins a generation.
    pub(super) fn assign_targets(&mut self) {
        let mut members: Vec<_> = self.members.values_mut().collect();
        // Static members come first, as in Kafka. So their ranges do not depend on the ids of the others.
        members.sort_by_cached_key(|member| (member.instance.is_none(), member.instance.clone()));
        let subscribers: Vec<&Consumer> = members.iter().map(|member| &**member).collect();
        let assignor = targets::preferred_assignor(&subscribers);
        let targets = targets::compute(assignor, &subscribers);
        for (member, target) in members.into_iter().zip(targets) {
            member.progress.get_or_insert_default().target = target;
        }
        self.generation = self.generation.saturating_add(1);
        self.protocol = assignor.name().to_owned();
        self.update_state();
    }

    fn update_state(&mut self) {
        let is_stable =
            self.members.values().flat_map(|member| &member.progress).all(|progress| self.has_arrived(progress));
        let state = if self.members.is_empty() {
            Empty
        } else if is_stable {
            Stable
        } else {
            CompletingRebalance
        };
        self.enter(state);
    }
}

fn has(sorted: &[TopicPartition], partition: &TopicPartition) -> bool {
    sorted.binary_search(partition).is_ok()
}
