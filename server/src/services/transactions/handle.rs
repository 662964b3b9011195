//! Access to one transactional id, for gRPC and for Kafka's protocol. It checks the caller's permission, and passes the
//! requests to the id's coordinator.
//!
//! [`TransactionHandle::end`] returns once the coordinator has applied the decision to commit or abort. The node's
//! [`Transactions`](quipu_node::Transactions) then writes a marker to each log, which makes the committed records
//! readable. The documentation of `quipu_node::transactions` describes all steps.

use futures_util::FutureExt as _;
use quipu_formats::stored::TransactionCommand;
use quipu_formats::stored::transaction_command::{Action, End, Init};
use quipu_node::Enlistment;
use quipu_protocol::access::Action::Describe;
use quipu_protocol::v1::transaction_refused::Reason;
use quipu_protocol::v1::{self, TransactionDescription, TransactionKey, TransactionalProducer};
use quipu_protocol::{LogId, TransactionalId};
use quipu_state::{CoordinatorError, CoordinatorReplica, Refused, TransactionAnswer};

use crate::security::Need;
use crate::services::directory::Directory;
use crate::services::error_mapping::{of_coordinator, of_coordinator_lookup};
use crate::services::permit::Permit;
use crate::services::{error_mapping, parse};

/// Number of the connection for requests whose order the coordinator need not check.
pub(crate) const ANY_CONNECTION: u64 = 0;

/// A handle to a transactional id that the caller may see or use. The id need not exist. Each method that changes it checks
/// the permission for that itself.
pub(crate) struct TransactionHandle {
    permit: Permit,
    id: TransactionalId,
}

impl TransactionHandle {
    /// Opens an id for which the caller has `need`: [`Need::Transaction`] or [`Need::SeeTransaction`].
    pub(crate) async fn open(
        directory: &Directory,
        need: fn(TransactionalId) -> Need,
        id: &str,
    ) -> Result<Self, v1::Error> {
        Self::of(&directory.permit, need, id).await
    }

    pub(super) async fn of(permit: &Permit, need: fn(TransactionalId) -> Need, id: &str) -> Result<Self, v1::Error> {
        let id: TransactionalId = parse("transactional_id", id)?;
        let permit = permit.for_need(need(id.clone())).await?;
        Ok(Self { permit, id })
    }

    /// The ids that this node coordinates and the caller may see.
    pub(crate) async fn list_local(directory: &Directory) -> Result<Vec<TransactionDescription>, v1::Error> {
        directory.confirm_rules().await?;
        let mut listed = Vec::new();
        let includes_finished = true;
        for replica in directory.permit.node().local_coordinators() {
            match replica.list_transactions("", includes_finished).await {
                Ok(all) => listed.extend(all.into_iter().filter(|transaction| sees(&directory.permit, transaction))),
                // Another node leads this coordinator, and lists its ids.
                Err(CoordinatorError::NotLeader { leader: Some(_) }) => {}
                Err(error) => return Err(v1::Error::unavailable(error)),
            }
        }
        Ok(listed)
    }

    /// Returns the id of the coordinator that stores this transactional id. Creates the coordinators if there are none.
    pub(crate) async fn coordinator(&self) -> Result<LogId, v1::Error> {
        let id = self.permit.node().coordinator_id(self.id.stable_hash()).await;
        id.ok_or_else(|| v1::Error::unavailable("the coordinators cannot be created now"))
    }

    /// Begins a new producer epoch, which fences earlier producers, and waits until the previous transaction has all
    /// its markers. `producer` is the sender's current id and epoch, if it has one.
    pub(crate) async fn init(
        &self,
        producer: Option<TransactionalProducer>,
        timeout_ms: u64,
        request_id: u64,
    ) -> Result<TransactionalProducer, v1::Error> {
        let max_timeout_ms = self.permit.shared().settings.max_transaction_timeout_ms;
        if !(1..=max_timeout_ms).contains(&timeout_ms) {
            let reason = format!("{timeout_ms} is not from 1 to {max_timeout_ms} (log.max_transaction_timeout_ms)");
            return Err(v1::Error::invalid_argument("timeout_ms", reason));
        }
        self.coordinator().await?;
        let init = Init { timeout_ms, owner: self.permit.caller().owner().to_stored(), request_id };
        let answer = self.change(producer, Action::Init(init), ANY_CONNECTION).await?;
        self.wait_for_markers().await?;
        answer.next.ok_or_else(|| v1::Error::transaction_refused(Reason::Fenced))
    }

    /// Adds logs, or coordinators of consumer groups, to the open transaction. Kafka's transaction protocol 1 does this
    /// with a request of its own. `connection` is the number of the client's connection, by which the coordinator
    /// recognizes delayed requests.
    pub(crate) async fn add(
        &self,
        producer: TransactionalProducer,
        participants: &[LogId],
        connection: u64,
    ) -> Result<(), v1::Error> {
        let key = self.authorized_key(Some(producer)).await?;
        let replica = self.replica().await?;
        let participants = participants.iter().map(|log| log.get()).collect();
        let added = replica.add_participants(&key, participants, connection).await;
        added.map_err(|error| of_coordinator(self.permit.node(), &replica, error))?;
        Ok(())
    }

    /// Adds `participants` to the open transaction, or verifies that they belong to it. Returns the key that writes to
    /// them must carry. It is called on the node that leads the participants.
    pub(crate) async fn enlist(
        &self,
        producer: TransactionalProducer,
        participants: &[LogId],
        enlistment: Enlistment,
    ) -> Result<TransactionKey, v1::Error> {
        let key = self.authorized_key(Some(producer)).await?;
        self.permit.node().transactions().enlist(key, participants, enlistment).boxed().await
    }

    /// Commits or aborts the open transaction of `producer`. Returns once the decision is final, before its markers.
    pub(crate) async fn end(
        &self,
        producer: TransactionalProducer,
        end: End,
        connection: u64,
    ) -> Result<TransactionAnswer, v1::Error> {
        self.change(Some(producer), Action::End(end), connection).await
    }

    /// Aborts the transaction `number` for an operator, unless it is decided.
    pub(super) async fn abort(&self, number: u64) -> Result<(), v1::Error> {
        self.change(None, Action::Abort(number), ANY_CONNECTION).await?;
        Ok(())
    }

    /// Waits briefly until the last decided transaction has a marker in each of its logs. Fails if that takes longer.
    pub(super) async fn wait_for_markers(&self) -> Result<(), v1::Error> {
        if self.replica().await?.wait_for_markers(self.id.as_str()).await {
            Ok(())
        } else {
            Err(Refused::TransactionEnding.into())
        }
    }

    pub(crate) async fn describe(&self) -> Result<TransactionDescription, v1::Error> {
        let replica = self.replica().await?;
        let described = replica.describe_transaction(self.id.as_str()).await;
        let mut described = described.map_err(|error| of_coordinator(self.permit.node(), &replica, error))?;
        let may_describe = |log| self.permit.caller().may(&Need::Log(&[Describe], log));
        described.logs.retain(|log| self.permit.caller().is_unchecked() || log.parse().is_ok_and(may_describe));
        Ok(described)
    }

    /// Proposes `action` to the coordinator, and waits until it is applied.
    async fn change(
        &self,
        producer: Option<TransactionalProducer>,
        action: Action,
        connection: u64,
    ) -> Result<TransactionAnswer, v1::Error> {
        let node = self.permit.node();
        let _busy = self.permit.shared().active_requests.token();
        self.check_may_change().await?;
        let transactional_id = self.id.to_string();
        let replica = self.replica().await?;
        let mut command =
            TransactionCommand { transactional_id, producer, connection, action: Some(action), ..Default::default() };
        let mut answer = replica.change_transaction(command.clone()).await;
        if answer == Err(Refused::NeedsProducerId.into()) {
            // The id is new, or its epochs are used up. Only the catalog allots producer ids.
            let allotted = Box::pin(node.allocate_producer()).await;
            let (spare_producer, _) = allotted.map_err(error_mapping::of_allocate_producer)?;
            command.spare_producer = spare_producer.get();
            answer = replica.change_transaction(command).await;
        }
        answer.map_err(|error| of_coordinator(node, &replica, error))
    }

    async fn check_may_change(&self) -> Result<(), v1::Error> {
        self.permit.for_need(Need::Transaction(self.id.clone())).await?;
        Ok(())
    }

    /// Checks that the caller may change this id. Returns a key whose transaction number is 0, because only the
    /// coordinator knows the number.
    async fn authorized_key(&self, producer: Option<TransactionalProducer>) -> Result<TransactionKey, v1::Error> {
        self.check_may_change().await?;
        Ok(TransactionKey { transactional_id: self.id.to_string(), producer, number: 0 })
    }

    /// Finds this node's replica of the id's coordinator. If the cluster has no coordinators yet, no id can have been
    /// initialized, so the id is reported as unknown.
    async fn replica(&self) -> Result<CoordinatorReplica, v1::Error> {
        let replica = Box::pin(self.permit.node().coordinator_of_shard(self.id.stable_hash())).await;
        replica.map_err(|error| {
            of_coordinator_lookup(error).unwrap_or_else(|| v1::Error::transaction_refused(Reason::UnknownId))
        })
    }
}

pub(super) fn sees(permit: &Permit, transaction: &TransactionDescription) -> bool {
    transaction.transactional_id.parse().is_ok_and(|id| permit.caller().may(&Need::SeeTransaction(id)))
}
