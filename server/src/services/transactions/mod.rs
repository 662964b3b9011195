//! The transaction calls of `quipu.v1`. Like Kafka's transaction protocol 2, they raise the producer epoch after every
//! transaction.

mod handle;

use std::collections::BTreeSet;

use quipu_formats::stored::transaction_command::End;
use quipu_node::Enlistment;
use quipu_protocol::batch::BatchHeader;
use quipu_protocol::{LogId, ProducerId, v1};
use quipu_state::{AppendConditions, Newcomers};

use super::error_mapping::{of_coordinator, of_coordinator_lookup};
use super::log::Log;
use super::permit::Permit;
use super::{append, page_size};
use crate::security::Need;

pub(crate) use handle::{ANY_CONNECTION, TransactionHandle};

/// A transaction, and some logs in which it was found open.
pub(crate) struct OpenTransaction {
    pub(crate) key: v1::TransactionKey,
    pub(crate) logs: BTreeSet<LogId>,
}

pub(super) async fn init_transactions(
    permit: &Permit,
    request: v1::InitTransactionsRequest,
) -> Result<v1::TransactionalProducer, v1::Error> {
    let handle = TransactionHandle::of(permit, Need::Transaction, &request.transactional_id).await?;
    handle.init(None, request.timeout_ms, request.request_id).await
}

pub(super) async fn append_in_transaction(
    permit: &Permit,
    request: v1::AppendInTransactionRequest,
) -> Result<v1::AppendResponse, v1::Error> {
    let began = permit.shared().environment.clock.monotonic();
    let bytes = request.batch.len();
    let handle = TransactionHandle::of(permit, Need::Transaction, &request.transactional_id).await?;
    let producer = BatchHeader::parse(&request.batch)?
        .producer
        .ok_or_else(|| v1::Error::invalid_argument("batch", "it has no producer"))?;
    let log = Log::open(permit, request.log_id).await?;
    log.check_accepts_transactions()?;
    let id = log.id();
    let key = handle.enlist(producer.into(), &[id], Enlistment::Add).await?;
    // A log forgets a producer only between its transactions.
    let newcomers = Newcomers::Resuming { below: ProducerId::default() };
    let conditions = AppendConditions { transaction: Some(Box::new(key)), newcomers, ..Default::default() };
    let pending = log.append(request.batch, conditions, permit.span())?;
    let appended = pending.await;
    permit.shared().count_append(began, bytes, &appended);
    Ok(append::response(0, id, Ok(appended?)))
}

/// Decides a transaction, and waits briefly for its markers. So a client can usually read its records at once.
pub(super) async fn end_transaction(
    permit: &Permit,
    request: v1::EndTransactionRequest,
) -> Result<v1::EndTransactionResponse, v1::Error> {
    let handle = TransactionHandle::of(permit, Need::Transaction, &request.transactional_id).await?;
    let end = End { commit: request.commit, raises_epoch: true, refuses_empty_commit: false };
    let ended = handle.end(request.producer.unwrap_or_default(), end, ANY_CONNECTION).await?;
    // The error is ignored. A log without a majority gets its marker late, but the decision is final either way.
    let _ = handle.wait_for_markers().await;
    Ok(v1::EndTransactionResponse { is_committed: ended.is_committed, next: ended.next })
}

pub(super) async fn list_transactions(
    permit: &Permit,
    request: v1::ListTransactionsRequest,
) -> Result<v1::ListTransactionsResponse, v1::Error> {
    let (replica, coordinators) = match permit.node().coordinator_numbered(request.coordinator as usize).await {
        Ok(numbered) => numbered,
        Err(error) => match of_coordinator_lookup(error) {
            Some(refusal) => return Err(refusal),
            // There is no such coordinator, and so it has no transactions.
            None => return Ok(v1::ListTransactionsResponse::default()),
        },
    };
    let remaining = replica
        .list_transactions(&request.after, request.all)
        .await
        .map_err(|error| of_coordinator(permit.node(), &replica, error))?;
    let mut remaining = remaining.into_iter().filter(|transaction| handle::sees(permit, transaction));
    let transactions = remaining.by_ref().take(page_size(0)?).collect();
    Ok(v1::ListTransactionsResponse {
        transactions,
        more: remaining.next().is_some(),
        coordinators: coordinators.try_into().unwrap_or(u32::MAX),
    })
}

pub(super) async fn describe_transaction(
    permit: &Permit,
    request: v1::DescribeTransactionRequest,
) -> Result<v1::TransactionDescription, v1::Error> {
    TransactionHandle::of(permit, Need::SeeTransaction, &request.transactional_id).await?.describe().await
}

pub(super) async fn abort_transaction(
    permit: &Permit,
    request: v1::AbortTransactionRequest,
) -> Result<v1::TransactionDescription, v1::Error> {
    let handle = TransactionHandle::of(permit, Need::Transaction, &request.transactional_id).await?;
    handle.abort(request.number).await?;
    // The description shows if markers are still missing.
    let _ = handle.wait_for_markers().await;
    handle.describe().await
}

/// Aborts a transaction in all its logs. Returns false if it is committed, and so cannot be aborted any more.
pub(super) async fn cancel_transaction(permit: &Permit, open: &OpenTransaction) -> Result<bool, v1::Error> {
    Box::pin(permit.node().transactions().cancel(&open.key, &open.logs)).await
}
