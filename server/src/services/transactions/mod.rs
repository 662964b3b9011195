//! Transactions: the calls of `quipu.v1`. Like version 2 of Kafka's protocol, they use one producer epoch for each.

mod handle;

use quipu_formats::stored::transaction_command::End;
use quipu_protocol::batch::BatchHeader;
use quipu_protocol::{ProducerId, v1};
use quipu_state::{AppendConditions, Newcomers};

use super::log::Log;
use super::permit::Permit;
use super::reader_groups::{of_coordinator, of_lookup};
use super::{append, page_size};

pub(crate) use handle::TransactionHandle;

pub(super) async fn init_transactions(
    permit: &Permit,
    request: v1::InitTransactionsRequest,
) -> Result<v1::TransactionalProducer, v1::Error> {
    TransactionHandle::of(permit, &request.transactional_id)
        .await?
        .init(None, request.timeout_ms, request.request_id)
        .await
}

pub(super) async fn append_in_transaction(
    permit: &Permit,
    request: v1::AppendInTransactionRequest,
) -> Result<v1::AppendResponse, v1::Error> {
    let began = permit.shared().environment.clock.monotonic();
    let bytes = request.batch.len();
    let handle = TransactionHandle::of(permit, &request.transactional_id).await?;
    let producer = BatchHeader::parse(&request.batch)?
        .producer
        .ok_or_else(|| v1::Error::invalid_argument("batch", "it has no producer"))?;
    let log = Log::open(permit, request.log_id).await?;
    log.check_accepts_transactions()?;
    let id = log.id();
    let transaction = Some(Box::new(handle.enlist(producer.into(), &[id], true).await?));
    // A log forgets a producer only between its transactions.
    let newcomers = Newcomers::Resuming { below: ProducerId::default() };
    let appended = log
        .append(request.batch, AppendConditions { transaction, newcomers, ..Default::default() }, permit.span())?
        .await;
    permit.shared().count_append(began, bytes, &appended);
    Ok(append::response(0, id, Ok(appended?)))
}

pub(super) async fn end_transaction(
    permit: &Permit,
    request: v1::EndTransactionRequest,
) -> Result<v1::EndTransactionResponse, v1::Error> {
    let handle = TransactionHandle::of(permit, &request.transactional_id).await?;
    let end = End { commit: request.commit, raises_epoch: true, refuses_empty_commit: false };
    let ended = handle.end(request.producer.unwrap_or_default(), end, 0).await?;
    // A log without a majority delays its readers, but changes no outcome.
    let _ = handle.wait_for_markers().await;
    Ok(v1::EndTransactionResponse { is_committed: ended.is_committed, next: ended.next })
}

pub(super) async fn list_transactions(
    permit: &Permit,
    request: v1::ListTransactionsRequest,
) -> Result<v1::ListTransactionsResponse, v1::Error> {
    let (replica, coordinators) = match permit.node().coordinator_numbered(request.coordinator as usize).await {
        Ok(numbered) => numbered,
        Err(error) => return of_lookup(error).map_or_else(|| Ok(v1::ListTransactionsResponse::default()), Err),
    };
    let later = replica
        .list_transactions(&request.after, request.all)
        .await
        .map_err(|error| of_coordinator(permit.node(), &replica, error))?;
    let mut later = later.into_iter().filter(|transaction| handle::sees(permit, transaction));
    let transactions = later.by_ref().take(page_size(0)?).collect();
    Ok(v1::ListTransactionsResponse {
        transactions,
        more: later.next().is_some(),
        coordinators: coordinators.try_into().unwrap_or(u32::MAX),
    })
}

pub(super) async fn describe_transaction(
    permit: &Permit,
    request: v1::DescribeTransactionRequest,
) -> Result<v1::TransactionDescription, v1::Error> {
    TransactionHandle::of(permit, &request.transactional_id).await?.describe().await
}

pub(super) async fn abort_transaction(
    permit: &Permit,
    request: v1::AbortTransactionRequest,
) -> Result<v1::TransactionDescription, v1::Error> {
    let handle = TransactionHandle::of(permit, &request.transactional_id).await?;
    handle.abort(request.number).await?;
    // The description shows if they are missing.
    let _ = handle.wait_for_markers().await;
    handle.describe().await
}
