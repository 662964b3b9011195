//! Share groups (KIP-932), whose members read the same partitions together.
//!
//! Each member is assigned all partitions of its topics, because the queue in each partition decides who gets a record.
//! So no member waits for another one, and no assignment is stored: it follows from the member's subscription.
//!
//! The coordinator stores no offsets of a share group. It remembers the group's topics, so that an operator can find its
//! queues.
//!
//! # Invariants
//! - A group is a share group for all its life, or never.
//! - A member's epoch changes exactly if its subscription does. So a client with the present epoch has its assignment.

use std::collections::BTreeSet;

use quipu_formats::stored::consumer_group_command::{Action, ChangeSharedTopics};
use quipu_formats::stored::{Consumer, ConsumerId, MemberProgress};
use quipu_protocol::LogId;
use quipu_protocol::v1::ConsumerGroupState::{Empty, Stable};

use super::group::{ConsumerGroup, Fits, bytes_of};
use super::usage::Usage;
use crate::coordinator::{ConsumerRefusal, Refused};

/// Protocol type of a share group, as in Kafka.
const PROTOCOL_TYPE: &str = "share";
/// Name of the assignor that descriptions show. It is the only one that Kafka has for share groups.
const ASSIGNOR: &str = "simple";
/// Epoch in the heartbeat of a member that joins. One that leaves sends a negative epoch.
const JOINS: i32 = 0;

impl ConsumerGroup {
    /// Returns true for a share group. A classic member may name any protocol type, but is not server-assigned.
    pub fn is_share_group(&self) -> bool {
        self.is_server_assigned && self.protocol_type == PROTOCOL_TYPE
    }

    /// Refuses an action that is for the other kind of groups than this existing one.
    pub(super) fn check_kind(&self, action: &Action) -> Result<(), Refused> {
        let refusal = match (action, self.is_share_group()) {
            (Action::ShareHeartbeat(_) | Action::ChangeSharedTopics(_), false) => ConsumerRefusal::NoShareGroup,
            (Action::Join(_), true) => ConsumerRefusal::InconsistentProtocol,
            (Action::Assign(_) | Action::Reconcile(_) | Action::Commit(_) | Action::DeleteOffsets(_), true) => {
                ConsumerRefusal::ShareGroup
            }
            _ => return Ok(()),
        };
        Err(refusal.into())
    }

    /// Returns true if the heartbeat of `member` only renews its session, so that it needs no entry.
    pub(in crate::coordinator) fn is_unchanged_by_sharer(&self, sender: &ConsumerId, member: &Consumer) -> bool {
        let Some(known) = self.members.get(&sender.member).filter(|_| self.is_share_group()) else { return false };
        let has_its_epoch = known.progress.as_ref().is_some_and(|progress| progress.epoch == sender.generation);
        has_its_epoch && *known == Consumer { progress: known.progress.clone(), ..member.clone() }
    }

    /// Applies a heartbeat, with which `member` joins, changes or leaves.
    pub(super) fn on_share_heartbeat(
        &mut self,
        sender: &ConsumerId,
        member: Consumer,
        fits: Fits<'_>,
    ) -> Result<(), Refused> {
        if sender.generation < JOINS {
            self.member(&sender.member, None)?;
            self.remove(std::slice::from_ref(&sender.member));
            return Ok(());
        }
        let former = self.members.get(&sender.member);
        let mut progress = former.and_then(|former| former.progress.clone()).unwrap_or_default();
        if sender.generation != JOINS {
            former.ok_or(Refused::UnknownMember)?;
            // The answer with the present epoch may have been lost.
            if ![progress.epoch, progress.previous_epoch].contains(&sender.generation) {
                return Err(ConsumerRefusal::FencedEpoch.into());
            }
        }

        let mut member = Consumer { id: sender.member.clone(), ..member };
        let subscribed = member.subscription.iter().flat_map(|subscription| &subscription.last_partitions);
        let topics = self.topics_with(subscribed.map(|last| last.topic));
        let bytes = self.bytes + bytes_of(&member) - former.map_or(0, bytes_of);
        let members = self.members_without(former).count() + 1;
        fits(Usage { members, bytes, offsets: topics.len(), ..self.usage() })?;

        let begins_epoch = former.is_none_or(|former| former.subscription != member.subscription);
        if begins_epoch {
            let epoch = self.generation.saturating_add(1);
            progress = MemberProgress { epoch, previous_epoch: sender.generation, ..MemberProgress::default() };
        }
        member.progress = Some(progress);
        self.members.insert(member.id.clone(), member);
        self.bytes = bytes;
        self.shared_topics = topics;
        if begins_epoch {
            self.begin_share_generation();
        }
        Ok(())
    }

    /// Adds and removes topics for an operator, who is about to move their queues, or has deleted them.
    pub(super) fn change_shared_topics(&mut self, change: &ChangeSharedTopics, fits: Fits<'_>) -> Result<(), Refused> {
        if !self.members.is_empty() {
            return Err(ConsumerRefusal::NotEmpty.into());
        }
        let mut topics = self.topics_with(change.added.iter().copied());
        for topic in &change.removed {
            topics.remove(&LogId::new(*topic));
        }
        fits(Usage { offsets: topics.len(), ..self.usage() })?;
        self.shared_topics = topics;
        self.begin_share_generation();
        Ok(())
    }

    /// Counts a change of the members or the topics. It makes a new group a share group.
    pub(super) fn begin_share_generation(&mut self) {
        self.is_server_assigned = true;
        PROTOCOL_TYPE.clone_into(&mut self.protocol_type);
        ASSIGNOR.clone_into(&mut self.protocol);
        self.generation = self.generation.saturating_add(1);
        self.enter(if self.members.is_empty() { Empty } else { Stable });
    }

    fn topics_with(&self, added: impl Iterator<Item = u64>) -> BTreeSet<LogId> {
        self.shared_topics.iter().copied().chain(added.map(LogId::new)).collect()
    }
}
