//! The classic protocol of consumer groups (`group.protocol=classic`).
//!
//! ```text
//!          a join                         all have joined,                   the leading member
//!   Empty ───────▶ PreparingRebalance ─── or time is up ──▶ CompletingRebalance ── assigns ──▶ Stable
//!     ▲                    │  ▲           (new generation)           │                           │
//!     └─ no members remain ┘  └─────────── a member comes, changes, leaves or expires ───────────┘
//! ```
//!
//! Each member names the *protocols* that it supports, such as `range`, with a subscription for each. One member leads:
//! it receives all subscriptions, and computes the assignments. Both are opaque to the coordinator.
//!
//! A *static* member has an instance id that survives its restarts. Its member id does not survive them.
//!
//! A *step* is one stay in a state. Each [`ConsumerGroup::enter`] begins a new step, which has its own timeout.
//!
//! A *server-assigned* consumer group uses Kafka's other protocol (`group.protocol=consumer`), in which the coordinator
//! computes the assignments. Classic members of such a consumer group follow [`mixed`](super::mixed).

use std::collections::BTreeMap;

use bytes::Bytes;
use quipu_formats::stored::consumer_group_command::Join;
use quipu_formats::stored::{Consumer, ConsumerId, NamedBytes};
use quipu_protocol::v1::ConsumerGroupState::{CompletingRebalance, Empty, PreparingRebalance, Stable};

use super::group::{ConsumerGroup, Fits, bytes_of, is_classic};
use super::usage::Usage;
use crate::coordinator::{ConsumerRefusal, Refused};

impl ConsumerGroup {
    /// Adds a member, or lets it join again. Returns the generation that the member has to wait for: the present one if
    /// it stays valid, and otherwise the next one.
    ///
    /// 1. Check the protocols, and find the member's predecessor.
    /// 2. Check the quota. Nothing changes before this check, so a refused join has no effect.
    /// 3. Remove the predecessor. The member inherits its assignment and its leadership.
    /// 4. Begin a rebalance, unless the present generation stays valid.
    /// 5. Insert the member. The rebalance may complete at once if all members have joined.
    pub(super) fn join(&mut self, mut join: Join, check_quota: Fits<'_>) -> Result<i32, Refused> {
        for protocol in join.member.iter_mut().flat_map(|member| &mut member.protocols) {
            protocol.bytes = copy_out_of_command(&protocol.bytes);
        }
        if self.is_server_assigned && !self.members.is_empty() {
            return self.join_server_assigned(join, check_quota);
        }
        // The join has a subscription if it was put together before a downgrade.
        let mut member = Consumer { subscription: None, ..join.member.unwrap_or_default() };
        self.check_protocols(&join.protocol_type, &member.protocols)?;
        let predecessor = self.find_predecessor(&member, join.is_new)?.cloned();

        member.assignment = predecessor.as_ref().map(|former| former.assignment.clone()).unwrap_or_default();
        let member_count = self.members_without(predecessor.as_ref()).count() + 1;
        // `self.bytes` includes `bytes_of` each present member, so the subtraction cannot underflow.
        let bytes = self.bytes + bytes_of(&member) - predecessor.as_ref().map_or(0, bytes_of);
        check_quota(Usage { members: member_count, bytes, ..self.usage() })?;

        let keeps_generation = predecessor.as_ref().is_some_and(|former| self.keeps_generation(former, &member));
        if self.members.is_empty() {
            self.protocol_type = join.protocol_type;
            self.delay_ms = join.delay_ms;
            self.is_server_assigned = false;
        }
        if let Some(former) = predecessor {
            self.members.remove(&former.id);
            if former.id == self.leader {
                self.leader.clone_from(&member.id);
            }
        }

        let awaited_generation = if keeps_generation { self.generation } else { self.generation.saturating_add(1) };
        if !keeps_generation {
            self.prepare_rebalance();
        }

        self.bytes = bytes;
        self.members.insert(member.id.clone(), Consumer { has_joined: true, ..member });
        self.complete_if_all_joined();
        Ok(awaited_generation)
    }

    /// Returns the present member that `joining` replaces: the member itself if it joins again, or else the static
    /// member with the same instance id. Fails if a member joins again that was removed or fenced.
    pub(super) fn find_predecessor(&self, joining: &Consumer, is_new: bool) -> Result<Option<&Consumer>, Refused> {
        let instance = joining.instance.as_deref();
        if is_new && !self.members.contains_key(&joining.id) {
            return Ok(instance.and_then(|instance| self.static_member(instance)));
        }
        self.member(&joining.id, instance).map(Some)
    }

    /// Checks that a member with these protocols could join.
    ///
    /// # Errors
    /// If the protocol type is empty or differs from the present one, or if none of `protocols` is supported by
    /// all present classic members. A member that joins again counts as present, with its old protocols.
    pub fn check_protocols(&self, protocol_type: &str, protocols: &[NamedBytes]) -> Result<(), Refused> {
        let has_other_type = !self.members.is_empty() && protocol_type != self.protocol_type;
        let has_common_protocol = protocols.iter().any(|protocol| self.is_supported_by_all(&protocol.name));
        if protocol_type.is_empty() || has_other_type || !has_common_protocol {
            return Err(ConsumerRefusal::InconsistentProtocol.into());
        }
        Ok(())
    }

    /// Returns the subscription of `member`, which Kafka calls its metadata, for the protocol of this generation. It is
    /// empty if the member does not support that protocol.
    pub fn metadata_of(&self, member: &Consumer) -> Bytes {
        let elected = member.protocols.iter().find(|protocol| protocol.name == self.protocol);
        elected.map(|protocol| protocol.bytes.clone()).unwrap_or_default()
    }

    /// Returns true if this generation stays valid although `joining` replaces `former`.
    fn keeps_generation(&self, former: &Consumer, joining: &Consumer) -> bool {
        let is_unchanged = former.id == joining.id && former.protocols == joining.protocols;
        match self.state {
            Empty | PreparingRebalance => false,
            CompletingRebalance => is_unchanged,
            // A static member has restarted. The bytes of its subscriptions are not compared: they also contain state
            // of the client, such as its present partitions, which a restart loses.
            Stable if former.id != joining.id => {
                protocol_names(former).eq(protocol_names(joining)) && former.topics == joining.topics
            }
            // The leading member joins again to request a rebalance.
            Stable => is_unchanged && joining.id != self.leader,
        }
    }

    /// Stores the assignments that the leading member has computed, and returns the number of members. A member that is
    /// not listed gets an empty assignment. Returns 0 and changes nothing if `sender` does not lead, or if no
    /// assignments are awaited.
    pub(super) fn assign(
        &mut self,
        sender: &ConsumerId,
        assignments: Vec<NamedBytes>,
        check_quota: Fits<'_>,
    ) -> Result<usize, Refused> {
        // This refuses a sender that is no member of the present generation.
        let sending_member = self.current(sender)?;
        let is_leader = sending_member.id == self.leader;
        if !is_leader || self.state != CompletingRebalance {
            return Ok(0);
        }
        let assignments: BTreeMap<String, Bytes> =
            assignments.into_iter().map(|assignment| (assignment.name, assignment.bytes)).collect();
        let assignment_of = |member: &Consumer| assignments.get(&member.id).map_or(&[][..], |bytes| bytes);
        let mut bytes = self.bytes;
        for member in self.members.values() {
            bytes = bytes + assignment_of(member).len() - member.assignment.len();
        }
        check_quota(Usage { bytes, ..self.usage() })?;

        for member in self.members.values_mut() {
            member.assignment = copy_out_of_command(assignment_of(member));
        }
        self.bytes = bytes;
        self.enter(Stable);
        Ok(self.members.len())
    }

    /// Handles the timeout of a step of a rebalance: removes the members that have not joined, or the leading member
    /// that has not assigned. Returns the number of removed members. Does nothing if `step` is already over.
    pub(super) fn time_out(&mut self, step: u64) -> usize {
        if self.is_server_assigned || step != self.step {
            return 0;
        }
        match self.state {
            PreparingRebalance => {
                // Static members stay until their sessions end.
                let late = self.members.values().filter(|member| !member.has_joined && member.instance.is_none());
                let late: Vec<String> = late.map(|member| member.id.clone()).collect();
                let removed = self.remove(&late);
                // `remove` may already have begun the next generation.
                if self.state == PreparingRebalance {
                    self.complete_joins();
                }
                removed
            }
            CompletingRebalance => {
                let leader = std::mem::take(&mut self.leader);
                self.remove(&[leader])
            }
            Empty | Stable => 0,
        }
    }

    /// Begins a rebalance, for which all members have to join again. Does nothing if the members are already joining.
    pub(super) fn prepare_rebalance(&mut self) {
        if self.state != PreparingRebalance {
            for member in self.members.values_mut() {
                member.has_joined = false;
            }
            self.enter(PreparingRebalance);
        }
    }

    /// Begins the next generation if all members have joined, unless the first rebalance still waits for further
    /// members.
    pub(super) fn complete_if_all_joined(&mut self) {
        // `delay_ms` is above 0 only during the first rebalance.
        let awaits_newcomers = self.delay_ms > 0 && !self.members.is_empty();
        let have_all_joined = self.members.values().all(|member| member.has_joined);
        if self.state == PreparingRebalance && have_all_joined && !awaits_newcomers {
            self.complete_joins();
        }
    }

    /// Ends the wait for joins. There are three outcomes:
    ///
    /// - No members remain. The next generation is `Empty`, and has the empty string as its leader and protocol.
    /// - No remaining member has joined. The wait begins again, in the same generation.
    /// - Otherwise the next generation begins, with an elected leading member and protocol.
    fn complete_joins(&mut self) {
        assert_eq!(self.state, PreparingRebalance, "a generation begins without a rebalance");
        self.delay_ms = 0;
        if self.members.is_empty() {
            self.leader = String::new();
            self.protocol = String::new();
            self.generation = self.generation.saturating_add(1);
            self.enter(Empty);
            return;
        }
        let Some(leader) = self.elect_leader() else {
            // Only static members are left, and none has joined. Entering the state again restarts its timeout.
            self.enter(PreparingRebalance);
            return;
        };
        let protocol = self.elect_protocol(leader);
        self.leader = leader.id.clone();
        self.protocol = protocol;
        // A static member that was absent since a downgrade must no longer commit under its epoch.
        for member in self.members.values_mut() {
            member.progress = None;
        }
        self.generation = self.generation.saturating_add(1);
        self.enter(CompletingRebalance);
    }

    /// Returns a member that has joined, preferably the one that has led before.
    fn elect_leader(&self) -> Option<&Consumer> {
        let former = self.members.get(&self.leader).filter(|member| member.has_joined);
        former.or_else(|| self.members.values().find(|member| member.has_joined))
    }

    /// Each member votes for the first of its protocols that all support. The order of the `leader` breaks ties.
    fn elect_protocol(&self, leader: &Consumer) -> String {
        let candidates: Vec<&str> = protocol_names(leader).filter(|name| self.is_supported_by_all(name)).collect();
        let mut votes = BTreeMap::<&str, usize>::new();
        for member in self.members.values() {
            if let Some(name) = protocol_names(member).find(|name| candidates.contains(name)) {
                *votes.entry(name).or_default() += 1;
            }
        }
        // Of equal elements, `max_by_key` returns the last one.
        let winner = candidates.into_iter().rev().max_by_key(|name| votes.get(name).copied().unwrap_or(0));
        // There is always a candidate: `check_protocols` admits only a member that shares a protocol with all others.
        winner.unwrap_or_default().to_owned()
    }

    fn is_supported_by_all(&self, protocol: &str) -> bool {
        let mut classic_members = self.members.values().filter(|member| is_classic(member));
        classic_members.all(|member| protocol_names(member).any(|name| name == protocol))
    }
}

fn protocol_names(member: &Consumer) -> impl Iterator<Item = &str> {
    member.protocols.iter().map(|protocol| protocol.name.as_str())
}

/// Copies bytes out of a command. A slice would keep the buffer of the whole Raft entry in memory.
fn copy_out_of_command(bytes: &[u8]) -> Bytes {
    Bytes::copy_from_slice(bytes)
}
