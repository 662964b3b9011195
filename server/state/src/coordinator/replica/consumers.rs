//! Requests of Kafka's consumers to a coordinator's leader, and the expiry of members and groups.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::try_join_all;
use quipu_formats::stored::consumer_group_command::{Action, Assign, Join, Reconcile};
use quipu_formats::stored::coordinator_command::Command;
use quipu_formats::stored::{self, Consumer, ConsumerId, NamedBytes};
use quipu_protocol::v1::ConsumerGroupState as State;
use quipu_protocol::{LogId, point};

use super::{CoordinatorError, CoordinatorReplica, NO_MAJORITY, Shared};
use crate::catalog::Catalog;
use crate::coordinator::timers::CHECK_INTERVAL;
use crate::coordinator::{ConsumerGroup, ConsumerRefusal, Owner, Refused};

/// Interval at which a leader looks for expired groups, and for offsets of deleted logs.
const SWEEP_INTERVAL: Duration = Duration::from_secs(60);
/// Longest wait for a commit of the coordinator. The client then looks for its leader again.
const PROPOSAL_TIMEOUT: Duration = Duration::from_secs(5);

/// The generation that a consumer has joined.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct JoinedGeneration {
    /// Its number.
    pub generation: i32,
    /// Its protocol.
    pub protocol: String,
    /// Member that computes the assignments.
    pub leader: String,
    /// For that member: id, instance id and metadata of all members.
    pub members: Vec<(String, Option<String>, Bytes)>,
    /// True if the assignments exist already.
    pub is_assigned: bool,
}

/// The protocol for which a member wants its assignment, as far as it says so.
#[derive(Clone, Debug, Default)]
pub struct ExpectedProtocol {
    /// Such as `consumer` or `connect`.
    pub protocol_type: Option<String>,
    /// Such as `range`.
    pub name: Option<String>,
}

impl ExpectedProtocol {
    fn is_that_of(&self, group: &ConsumerGroup) -> bool {
        let has_type = self.protocol_type.as_ref().is_none_or(|expected| *expected == group.protocol_type);
        has_type && self.name.as_ref().is_none_or(|expected| *expected == group.protocol)
    }
}

impl CoordinatorReplica {
    /// Returns an id with which `client` can join as a new member. A client that repeats its join with it
    /// does not become two members.
    ///
    /// # Errors
    /// Unless this replica leads.
    pub async fn issue_member_id(&self, client: &str) -> Result<String, CoordinatorError> {
        let shared = &self.inner.shared;
        shared.group.wait_for_leader().await;
        shared.leads()?;
        let random = &shared.environment.random;
        let id = format!("{client:.200}-{:016x}{:016x}", random.next(), random.next());
        shared.issued_ids.lock().add(id.clone());
        Ok(id)
    }

    /// Joins a consumer group, and waits until all its members have.
    ///
    /// # Errors
    /// Joining again is harmless.
    pub async fn join_consumer(
        &self,
        id: &str,
        owner: &Owner,
        mut join: Join,
    ) -> Result<JoinedGeneration, CoordinatorError> {
        let shared = &self.inner.shared;
        let member = join.member.as_ref().ok_or(Refused::UnknownMember)?;
        let sender = ConsumerId { member: member.id.clone(), instance: member.instance.clone(), generation: -1 };
        loop {
            join.is_new = shared.issued_ids.lock().redeem(&sender.member);
            let least: i32 =
                shared.in_time(shared.propose(command(id, owner, None, Action::Join(join.clone())))).await?;
            let joined = shared.wait_for_group(id, &sender, |group, member| {
                Ok((group.generation >= least)
                    .then(|| (group.state != State::PreparingRebalance).then(|| generation_of(group, member))))
            });
            // Otherwise the next rebalance has begun already.
            if let Some(joined) = joined.await? {
                return Ok(joined);
            }
        }
    }

    /// Waits for a member's assignment. The leading member brings the `assignments` of all. Also returns the
    /// type and the name of the protocol.
    ///
    /// # Errors
    /// If the member has to join again.
    pub async fn sync_consumer(
        &self,
        id: &str,
        owner: &Owner,
        sender: &ConsumerId,
        expected: &ExpectedProtocol,
        assignments: Vec<NamedBytes>,
    ) -> Result<(Bytes, String, String), CoordinatorError> {
        let shared = &self.inner.shared;
        let leads = |group: &ConsumerGroup, member: &Consumer| {
            if sender.generation == group.generation && !expected.is_that_of(group) {
                return Err(ConsumerRefusal::InconsistentProtocol.into());
            }
            Ok(Some(member.id == group.leader))
        };
        if shared.wait_for_group(id, sender, leads).await? {
            self.change_consumers(id, owner, Some(sender.clone()), Action::Assign(Assign { assignments })).await?;
        }
        let assigned = |group: &ConsumerGroup, _: &Consumer| match (group.current(sender)?, group.state) {
            (member, State::Stable) => {
                Ok(Some((member.assignment.clone(), group.protocol_type.clone(), group.protocol.clone())))
            }
            (_, State::CompletingRebalance) => Ok(None),
            (_, State::PreparingRebalance | State::Empty) => Err(ConsumerRefusal::Rebalancing.into()),
        };
        shared.wait_for_group(id, sender, assigned).await
    }

    /// Renews a member's session.
    ///
    /// # Errors
    /// If the member has to join again.
    pub async fn renew_consumer(&self, id: &str, sender: &ConsumerId) -> Result<(), CoordinatorError> {
        let state =
            self.inner.shared.wait_for_group(id, sender, |group, _| group.current(sender).map(|_| Some(group.state)));
        match state.await? {
            State::PreparingRebalance => Err(Refused::from(ConsumerRefusal::Rebalancing).into()),
            _ => Ok(()),
        }
    }

    /// Renews the session of a member under `group.protocol=consumer`, and returns it.
    ///
    /// # Errors
    /// If the member has to join again.
    pub async fn renew_member(&self, id: &str, sender: &ConsumerId) -> Result<Consumer, CoordinatorError> {
        self.inner.shared.wait_for_group(id, sender, |_, member| Ok(Some(member.clone()))).await
    }

    /// Applies a heartbeat of such a member, with an entry only if it changes something. Returns the member's
    /// progress, and the state of its group.
    ///
    /// # Errors
    /// If the member has to join again.
    pub async fn reconcile_member(
        &self,
        id: &str,
        owner: &Owner,
        sender: &ConsumerId,
        heartbeat: Reconcile,
    ) -> Result<(stored::MemberProgress, State), CoordinatorError> {
        if !self.group().view(|coordinator| {
            coordinator.consumers.all().get(id).is_some_and(|group| group.is_unchanged_by(sender, &heartbeat))
        }) {
            self.change_consumers(id, owner, Some(sender.clone()), Action::Reconcile(heartbeat)).await?;
        }
        self.inner
            .shared
            .wait_for_group(id, sender, |group, member| {
                Ok(Some((member.progress.clone().unwrap_or_default(), group.state)))
            })
            .await
    }

    /// Applies an action other than a join. Returns the number of things that it has changed.
    ///
    /// # Errors
    /// Every action may be repeated.
    pub async fn change_consumers(
        &self,
        id: &str,
        owner: &Owner,
        sender: Option<ConsumerId>,
        action: Action,
    ) -> Result<usize, CoordinatorError> {
        let shared = &self.inner.shared;
        shared.in_time(shared.done(command(id, owner, sender, action))).await
    }

    /// Calls `look` with the consumer groups, including everything that was acknowledged before the call.
    ///
    /// # Errors
    /// Unless this replica leads.
    pub async fn consumer_groups<T>(
        &self,
        look: impl FnOnce(&BTreeMap<String, ConsumerGroup>) -> T,
    ) -> Result<T, CoordinatorError> {
        self.confirmed(|coordinator| look(coordinator.consumers.all())).await
    }

    /// Returns true if this replica knows of any consumer group.
    pub fn has_consumer_groups(&self) -> bool {
        self.group().view(|coordinator| !coordinator.consumers.all().is_empty())
    }
}

impl Shared {
    pub(super) async fn in_time<T>(
        &self,
        proposal: impl Future<Output = Result<T, CoordinatorError>>,
    ) -> Result<T, CoordinatorError> {
        self.group.wait_for_leader().await;
        self.environment
            .clock
            .timeout(PROPOSAL_TIMEOUT, proposal)
            .await
            .unwrap_or(Err(CoordinatorError::OutcomeUnknown))
    }

    /// Calls `look` with a group and one of its members, until it returns a value. Renews the member's session
    /// meanwhile. A refusal comes only from a confirmed leader.
    async fn wait_for_group<T>(
        &self,
        id: &str,
        sender: &ConsumerId,
        look: impl Fn(&ConsumerGroup, &Consumer) -> Result<Option<T>, Refused>,
    ) -> Result<T, CoordinatorError> {
        let look = || {
            self.group.view(|coordinator| {
                let group = coordinator.consumers.all().get(id).ok_or(Refused::UnknownMember)?;
                let member = group.member(&sender.member, sender.instance.as_deref())?;
                Ok::<_, Refused>((look(group, member)?, Duration::from_millis(member.session_ms.into())))
            })
        };
        let mut applied = self.group.applied();
        loop {
            applied.mark_unchanged();
            let (value, session) = match look() {
                Ok(found) if self.group.majority_age().is_some_and(|age| age <= found.1.min(PROPOSAL_TIMEOUT) / 2) => {
                    found
                }
                _ => Box::pin(self.barrier()).await.map(|()| look())??,
            };
            self.consumer_timers.lock().latest().on_heartbeat(id, &sender.member, session, self.now());
            if let Some(value) = value {
                return Ok(value);
            }
            if let Ok(Err(_)) =
                self.environment.clock.timeout(session.min(PROPOSAL_TIMEOUT) / 4, applied.changed()).await
            {
                return Err(CoordinatorError::Unavailable { reason: NO_MAJORITY });
            }
        }
    }

    /// Proposes what is due in consumer groups, until the replica stops.
    pub(super) async fn expire_consumers(self) {
        let mut applied = self.group.applied();
        let clock = &self.environment.clock;
        let mut sweep_at = Duration::ZERO;
        let mut deletions = 0;
        while !self.group.is_stopped() {
            applied.mark_unchanged();
            let usage = self.group.view(|coordinator| coordinator.consumers.usage());
            if usage.groups == 0 || self.leads().is_err() {
                // A new leader always applies an entry.
                if applied.changed().await.is_err() {
                    return;
                }
                continue;
            }
            let mut done = self.end_waits().await;
            if done.is_ok() && self.now() >= sweep_at {
                sweep_at = self.now() + SWEEP_INTERVAL;
                done = self.sweep(&mut deletions).await;
            }
            if let Err(error) = done {
                tracing::debug!(%error, "a coordinator's leader cannot propose what is due in consumer groups");
            }
            clock.sleep(CHECK_INTERVAL).await;
            if usage.members == 0 {
                let _ = clock.timeout(SWEEP_INTERVAL, applied.changed()).await;
            }
        }
    }

    async fn end_waits(&self) -> Result<(), CoordinatorError> {
        let term = self.settle().await?;
        let due = self.with_timers(&self.consumer_timers, term, |timers, coordinator, now| {
            timers.check(coordinator.consumers.all(), now)
        })?;
        let proposals = due.into_iter().map(|(group, action)| {
            if let Action::Leave(leave) = &action {
                tracing::info!(group, members = ?leave.members, "removing consumers that miss heartbeats");
                point!("consumer-expired");
            }
            self.done(command(&group, &Owner::default(), None, action))
        });
        try_join_all(proposals).await.map(drop)
    }

    /// `swept` is the catalog's number of deletions at the last sweep.
    async fn sweep(&self, swept: &mut u64) -> Result<(), CoordinatorError> {
        let stamp = self.stamps.stamp();
        let deletions = self.catalog.view(Catalog::deletions);
        let (has_expired, logs): (bool, BTreeSet<LogId>) = self.group.view(|coordinator| {
            let mut groups = coordinator.consumers.all().values();
            let logs = groups.clone().filter(|_| deletions != *swept).flat_map(ConsumerGroup::logs).collect();
            (groups.any(|group| group.has_expired(coordinator.time.at(stamp))), logs)
        });
        let deleted_logs: Vec<u64> = self
            .catalog
            .view(|catalog| logs.into_iter().filter(|log| catalog.is_deleted(*log)).map(LogId::get).collect());
        if has_expired || !deleted_logs.is_empty() {
            self.done(Command::SweepConsumerGroups(stored::SweepConsumerGroups { deleted_logs })).await?;
        }
        *swept = deletions;
        Ok(())
    }
}

fn command(group: &str, owner: &Owner, sender: Option<ConsumerId>, action: Action) -> Command {
    Command::ConsumerGroup(stored::ConsumerGroupCommand {
        group: group.to_owned(),
        sender,
        owner: owner.to_stored(),
        action: Some(action),
    })
}

fn generation_of(group: &ConsumerGroup, member: &Consumer) -> JoinedGeneration {
    let members = group.members.values().take_while(|_| member.id == group.leader);
    JoinedGeneration {
        generation: group.generation,
        protocol: group.protocol.clone(),
        leader: group.leader.clone(),
        members: members
            .map(|member| (member.id.clone(), member.instance.clone(), group.metadata_of(member)))
            .collect(),
        is_assigned: group.state == State::Stable,
    }
}
