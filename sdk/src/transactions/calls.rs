//! The calls to the coordinators of transactions.

use quipu_protocol::v1::error::Kind;
use quipu_protocol::v1::transactions_client::TransactionsClient;
use quipu_protocol::{Offset, OffsetRange, TransactionalId, v1};

use crate::cluster::{CallError, Channel, MAX_MESSAGE_BYTES, Target};
use crate::requests::offsets;
use crate::wire::FromMessage;
use crate::{
    Client, Consistency, LogError, LogRef, RequestError, TransactionDescription, TransactionOutcome, TransactionRef,
};

impl Client {
    /// Returns the outcome of a transaction, and aborts it if it has none yet. The answer is known until the next
    /// transaction of `id` appends. May be repeated.
    pub async fn resolve_transaction(
        &self,
        id: &TransactionalId,
        transaction: TransactionRef,
    ) -> Result<TransactionOutcome, RequestError> {
        Ok(match unless_refused(end(self, id, transaction, Decision::Abort).await)? {
            Some(ended) if ended.is_committed => TransactionOutcome::Committed,
            Some(_) => TransactionOutcome::Aborted,
            None => TransactionOutcome::Forgotten,
        })
    }

    /// Lists the unfinished transactions, oldest first, without their logs. If `all` is true, lists the last
    /// transaction of every transactional id instead, finished or not.
    pub async fn transactions(&self, all: bool) -> Result<Vec<TransactionDescription>, RequestError> {
        let mut listed = Vec::<TransactionDescription>::new();
        let mut coordinator = 0;
        let mut after = String::new();
        loop {
            let request = || v1::ListTransactionsRequest { coordinator, after: after.clone(), all };
            let call = |channel| async { service(channel).list_transactions(request()).await };
            let page = self.cluster().call(Target::Any, call).await.map_err(CallError::into_request_error)?.value;
            if let Some(last) = page.transactions.last().filter(|last| page.more && last.transactional_id > after) {
                after = last.transactional_id.clone();
            } else {
                coordinator += 1;
                after = String::new();
            }
            listed.extend(page.transactions.into_iter().map(TransactionDescription::of));
            if coordinator >= page.coordinators {
                listed
                    .sort_by(|one, other| (other.age, &one.transactional_id).cmp(&(one.age, &other.transactional_id)));
                return Ok(listed);
            }
        }
    }

    /// Describes the last transaction of `id`; `None` if the id is unknown.
    pub async fn describe_transaction(
        &self,
        id: &TransactionalId,
    ) -> Result<Option<TransactionDescription>, RequestError> {
        let request = || v1::DescribeTransactionRequest { transactional_id: id.to_string() };
        let call = |channel| async { service(channel).describe_transaction(request()).await };
        let answer = unless_refused(self.cluster().call(Target::Transaction(id.clone()), call).await)?;
        Ok(answer.map(|answer| TransactionDescription::of(answer.value)))
    }

    /// Aborts the transaction of any client, by the `number` in its description, unless it is decided. Describes the id
    /// afterwards. May be repeated.
    pub async fn abort_transaction(
        &self,
        id: &TransactionalId,
        number: u64,
    ) -> Result<TransactionDescription, RequestError> {
        let request = || v1::AbortTransactionRequest { transactional_id: id.to_string(), number };
        let call = |channel| async { service(channel).abort_transaction(request()).await };
        let answer = self.cluster().call(Target::Transaction(id.clone()), call).await;
        Ok(TransactionDescription::of(answer.map_err(CallError::into_request_error)?.value))
    }

    /// Returns the offsets that wait for open transactions, on any replica: from the last stable offset to the end.
    pub async fn unstable_offsets(&self, log: impl Into<LogRef<'_>>) -> Result<OffsetRange, LogError> {
        let log: LogRef<'_> = log.into();
        let leader = Target::Leader(log.name().clone());
        let found = offsets(self.cluster(), leader, log.name(), log.id_on_wire(), Consistency::Local).await;
        let found = found.map_err(|error| LogError::of(log.name(), error))?;
        Ok(OffsetRange::new(Offset::min(found.stable_end, found.range.end()), found.range.end()))
    }
}

/// The outcome that a producer requests for its transaction.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Decision {
    Commit,
    Abort,
}

/// Requests the end of `transaction`. The response has the real outcome, which may have been decided earlier.
pub(super) async fn end(
    client: &Client,
    id: &TransactionalId,
    transaction: TransactionRef,
    decision: Decision,
) -> Result<v1::EndTransactionResponse, CallError> {
    let producer = Some(v1::TransactionalProducer { id: transaction.producer, epoch: transaction.epoch.into() });
    let commit = decision == Decision::Commit;
    let request = || v1::EndTransactionRequest { transactional_id: id.to_string(), producer, commit };
    let call = |channel| async { service(channel).end_transaction(request()).await };
    Ok(client.cluster().call(Target::Transaction(id.clone()), call).await?.value)
}

pub(super) fn service(channel: Channel) -> TransactionsClient {
    TransactionsClient::new(channel).max_decoding_message_size(MAX_MESSAGE_BYTES)
}

/// Returns true if the coordinator does not know the id or the producer.
pub(super) const fn is_refused(error: &CallError) -> bool {
    let CallError::Refused { refusal, .. } = error else { return false };
    matches!(refusal.error.kind, Some(Kind::TransactionRefused(_) | Kind::ProducerFenced(_)))
}

/// Returns the answer; `None` if the call [is refused](is_refused).
pub(super) fn unless_refused<T>(answer: Result<T, CallError>) -> Result<Option<T>, RequestError> {
    match answer {
        Err(error) if is_refused(&error) => Ok(None),
        answer => answer.map(Some).map_err(CallError::into_request_error),
    }
}
