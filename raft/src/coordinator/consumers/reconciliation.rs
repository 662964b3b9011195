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

use super::assignors;
use super::group::{ConsumerGroup, Fits, PARTITION_BYTES, bytes_of};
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
        let progress = before.as_ref().and_then(|it| it.progress.clone()).unwrap_or_default();
        let member = Consumer {
            id: sender.member.clone(),
            progress: Some(progress),
            ..heartbeat.member.clone().unwrap_or_default()
        };
        let members = || {
            self.members.values().filter(|other| before.as_ref().is_none_or(|it| it.id != other.id)).chain([&member])
        };
        let bytes = self.bytes + bytes_of(&member) - before.as_ref().map_or(0, bytes_of);
        let partitions: usize = assignors::topics_of(members()).values().map(|topic| topic.partitions as usize).sum();
        fits(Usage { members: members().count(), bytes: bytes + partitions * PARTITION_BYTES, ..self.usage() })?;

        (self.bytes, self.is_server_assigned, self.protocol_type) = (bytes, true, "consumer".to_owned());
        let is_same =
            before.and_then(|it| self.members.remove(&it.id)).is_some_and(|it| it.subscription == member.subscription);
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
                .and_then(|it| self.static_member(it))
                .filter(|it| it.id != sender.member)
            {
                None => Ok(known),
                Some(away) if known.is_none() && away.progress.as_ref().is_some_and(|it| it.epoch == WILL_RETURN) => {
                    Ok(Some(away))
                }
                Some(_) => Err(ConsumerRefusal::UnreleasedInstance.into()),
            };
        }
        let member = self.member(&sender.member, sender.instance.as_deref())?;
        let missed_an_answer = |it: &MemberProgress| {
            sender.generation == it.previous_epoch
                && heartbeat.reports_owned
                && heartbeat.owned.iter().all(|owned| has(&it.assigned, owned))
        };
        let is_current =
            member.progress.as_ref().is_some_and(|it| sender.generation == it.epoch || missed_an_answer(it));
        if is_current { Ok(Some(member)) } else { Err(ConsumerRefusal::FencedEpoch.into()) }
    }

    /// A static member that will return keeps its partitions until its session ends.
    fn leave(&mut self, sender: &ConsumerId) -> Result<(), Refused> {
        if self.member(&sender.member, sender.instance.as_deref())?.instance.is_none() || sender.generation == LEAVES {
            self.remove(std::slice::from_ref(&sender.member));
        } else if let Some(progress) = self.members.get_mut(&sender.member).and_then(|it| it.progress.as_mut()) {
            (progress.epoch, progress.previous_epoch, progress.revoked) = (WILL_RETURN, WILL_RETURN, Vec::new());
            self.update_state();
        }
        Ok(())
    }

    /// The next step of a member towards its target.
    fn advance(&self, mut member: MemberProgress, heartbeat: &Reconcile) -> MemberProgress {
        let may_read = |some: &[TopicPartition]| {
            !some.is_empty() && (!heartbeat.reports_owned || heartbeat.owned.iter().any(|it| has(some, it)))
        };
        if may_read(&member.revoked) || self.has_arrived(&member) {
            return member;
        }
        let released = std::mem::take(&mut member.revoked);
        let (kept, lost): (Vec<_>, Vec<_>) = member.assigned.iter().partition(|it| has(&member.target, it));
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
        let held =
            self.members.values().flat_map(|it| &it.progress).flat_map(|it| it.assigned.iter().chain(&it.revoked));
        let awaited: BTreeSet<_> =
            held.filter(|it| has(&member.target, it) && !has(&kept, it) && !has(&released, it)).collect();
        member.assigned = member.target.iter().filter(|it| !awaited.contains(it)).copied().collect();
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
        let (assignor, targets) = assignors::assign(&members.iter().map(|it| &**it).collect::<Vec<_>>());
        members
            .into_iter()
            .zip(targets)
            .for_each(|(member, target)| member.progress.get_or_insert_default().target = target);
        (self.generation, self.protocol) = (self.generation.saturating_add(1), assignor.to_owned());
        self.update_state();
    }

    fn update_state(&mut self) {
        let is_stable = self.members.values().flat_map(|it| &it.progress).all(|it| self.has_arrived(it));
        self.enter(match is_stable {
            _ if self.members.is_empty() => Empty,
            true => Stable,
            false => CompletingRebalance,
        });
    }
}

fn has(sorted: &[TopicPartition], partition: &TopicPartition) -> bool {
    sorted.binary_search(partition).is_ok()
}
