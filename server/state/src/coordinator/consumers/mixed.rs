//! Consumer groups with members of both protocols, so that a group can change its protocol while it runs.
//!
//! ```text
//!             the first member with group.protocol=consumer joins: upgrade
//!   classic  ─────────────────────────────────────────────────────────────▶  server-assigned
//!            ◀─────────────────────────────────────────────────────────────
//!                         the last such member leaves: downgrade
//! ```
//!
//! In a server-assigned group, a classic member has a progress like any other, and the invariant of
//! [`reconciliation`](super::reconciliation) covers it. Its requests play the parts of a heartbeat:
//!
//! - Heartbeat tells it to join again if it has a step to take.
//! - JoinGroup reports the partitions that it still reads, and takes the step. Its epoch is the answer's generation.
//!   No member leads, and none waits for another.
//! - SyncGroup fetches its assigned partitions.

use std::collections::BTreeSet;

use bytes::Bytes;
use quipu_formats::stored::consumer_group_command::{Join, Upgrade, UpgradedMember};
use quipu_formats::stored::{Consumer, MemberProgress, TopicPartition};

use super::group::{ConsumerGroup, Fits, bytes_of, is_classic};
use super::reconciliation::Report;
use crate::coordinator::{ConsumerRefusal, Refused};

impl ConsumerGroup {
    /// Returns a server-assigned copy of this classic consumer group. Each member keeps every partition that it may be
    /// reading, and has to join again. Fails if the members have changed since `upgrade` was put together.
    pub(super) fn upgraded(&self, upgrade: &Upgrade) -> Result<Self, Refused> {
        let described_ids = upgrade.members.iter().map(|described| &described.id);
        if upgrade.step != self.step || !described_ids.eq(self.members.keys()) {
            return Err(ConsumerRefusal::Rebalancing.into());
        }

        let mut group = self.clone();
        let mut targeted = BTreeSet::new();
        for (member, described) in group.members.values_mut().zip(&upgrade.members) {
            // A member that has not joined since a downgrade still has its progress.
            let mut progress = member.progress.take().unwrap_or_else(|| self.first_progress(described));
            // The assignor keeps targets where it can. A client's assignor may have given a partition to two members.
            progress.target = Vec::new();
            for partition in &progress.assigned {
                if targeted.insert(*partition) {
                    progress.target.push(*partition);
                }
            }

            group.bytes -= bytes_of(member);
            member.progress = Some(progress);
            member.subscription = Some(described.subscription.clone().unwrap_or_default());
            member.assignment = Bytes::new();
            member.has_joined = false;
            group.bytes += bytes_of(member);
        }
        group.is_server_assigned = true;
        group.leader = String::new();
        group.delay_ms = 0;
        Ok(group)
    }

    /// Returns the progress of a classic member at an upgrade. A cooperative member may still be reading partitions that
    /// its assignment no longer has. These count as revoked.
    fn first_progress(&self, described: &UpgradedMember) -> MemberProgress {
        let assigned: BTreeSet<TopicPartition> = described.assigned.iter().copied().collect();
        let owned: BTreeSet<TopicPartition> = described.owned.iter().copied().collect();
        MemberProgress {
            epoch: self.generation,
            previous_epoch: self.generation,
            commits_from: self.generation,
            revoked: owned.difference(&assigned).copied().collect(),
            assigned: assigned.into_iter().collect(),
            target: Vec::new(),
        }
    }

    /// Lets a classic member join a server-assigned consumer group, and take its next step. Returns the generation.
    pub(super) fn join_server_assigned(&mut self, join: Join, fits: Fits<'_>) -> Result<i32, Refused> {
        let mut member = join.member.unwrap_or_default();
        self.check_protocols(&join.protocol_type, &member.protocols)?;
        if member.subscription.is_none() {
            // The join was put together before the upgrade, so that its topics were not looked up.
            return Err(ConsumerRefusal::Rebalancing.into());
        }
        let predecessor = self.find_predecessor(&member, join.is_new)?.cloned();

        let is_new_process = predecessor.as_ref().is_none_or(|former| former.id != member.id);
        member.has_joined = true;
        let report = Report { owned: Some(&join.owned), is_new_process };
        self.take_step(predecessor.as_ref(), member, report, fits)?;
        // A static member may have replaced the last one with `group.protocol=consumer`.
        self.downgrade_if_all_classic();
        Ok(self.generation)
    }

    /// Returns true if a classic member of a server-assigned consumer group has a step to take, for which it has to join.
    pub(in crate::coordinator) fn has_step_to_take(&self, member: &Consumer) -> bool {
        let Some(progress) = &member.progress else { return true };
        if !member.has_joined || !progress.revoked.is_empty() {
            return true;
        }
        self.advance(progress.clone(), Some(&progress.assigned)) != *progress
    }

    /// Makes a server-assigned consumer group a classic one if it has only classic members, and begins a rebalance.
    ///
    /// The members keep their progress until they join, so that they can still commit under their epochs.
    pub(super) fn downgrade_if_all_classic(&mut self) {
        if self.members.is_empty() || !self.members.values().all(is_classic) {
            return;
        }
        for member in self.members.values_mut() {
            self.bytes -= bytes_of(member);
            member.subscription = None;
            self.bytes += bytes_of(member);
        }
        self.is_server_assigned = false;
        self.protocol = String::new();
        self.prepare_rebalance();
    }
}
