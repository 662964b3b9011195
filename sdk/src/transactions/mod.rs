//! Atomic appends to several logs.
//!
//! 1. A producer takes over its transactional id at the coordinator, and gets a producer id and an epoch.
//! 2. It sends each batch to the leader of its log, with that epoch and the log's next sequence.
//! 3. It asks the coordinator to commit or to abort. The response has the outcome, and the epoch of the next transaction.
//!
//! Each transaction has its own producer epoch, so that no late request of one can affect the next.
//!
//! Invariant: A commit is sent only if all appends of the transaction were acknowledged.

mod calls;
mod description;

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;
use quipu_protocol::batch::{self, BatchBuilder, Compression, Producer, Record};
use quipu_protocol::v1::append_response::Outcome;
use quipu_protocol::v1::error::Kind;
use quipu_protocol::{LogName, Offset, OffsetRange, ProducerEpoch, ProducerId, Sequence, TransactionalId, v1};

use crate::cluster::{CallError, NodeResponse, Target};
use crate::{Client, LogRef, RequestError, TransactionError, TransactionRef};

use calls::{Decision, is_refused, service, unless_refused};
pub use description::{TransactionDescription, TransactionHolder, TransactionState};

/// The holder of a transactional id. It runs one [`Transaction`] at a time.
#[derive(derive_more::Debug)]
#[debug("TransactionalProducer {{ id: {id:?}, .. }}")]
pub struct TransactionalProducer {
    client: Client,
    id: TransactionalId,
    /// `None` once it is fenced.
    current: Option<TransactionRef>,
    /// True from the begin of a transaction until the coordinator has answered its end.
    is_unsettled: bool,
}

/// Appends to several logs, of which readers get all or none.
///
/// It is atomic, but not isolated: transactions interleave in a log, and a reader may get one log's part before
/// another's. An open transaction holds up all readers of its logs. One that is dropped stays open until its
/// producer's next [`begin`](TransactionalProducer::begin), or until its timeout.
#[derive(derive_more::Debug)]
#[must_use = "commit or abort it: it holds up the readers of its logs"]
#[debug("Transaction {{ reference: {reference:?}, .. }}")]
pub struct Transaction<'a> {
    producer: &'a mut TransactionalProducer,
    reference: TransactionRef,
    /// The logs that have acknowledged an append of this transaction.
    logs: BTreeMap<LogName, NextAppend>,
    /// True during an append, and after one that has failed or was cancelled.
    is_incomplete: bool,
}

/// The log id and the sequence with which a transaction sends its next batch to one log.
#[derive(Clone, Copy)]
struct NextAppend {
    log_id: u64,
    sequence: Sequence,
}

impl Client {
    /// Takes over a transactional id: fences its former producer, and aborts its open transaction. The cluster aborts
    /// each transaction that is still open at `timeout` after its first append.
    ///
    /// Plain logs need the setting [`transactions`](crate::LogConfig::transactions).
    ///
    /// ```no_run
    /// # use quipu_sdk::{Client, LogName};
    /// # async fn example(client: &Client, ann: &LogName, bob: &LogName) -> Result<(), Box<dyn std::error::Error>> {
    /// let mut producer = client.transactional_producer(&"teller-1".parse()?, std::time::Duration::from_secs(10)).await?;
    /// let mut transfer = producer.begin().await?;
    /// transfer.append(ann, &[transfer.record("-5")]).await?;
    /// transfer.append(bob, &[transfer.record("+5")]).await?;
    /// transfer.commit().await?;
    /// # Ok(())
    /// # }
    /// ```
    pub async fn transactional_producer(
        &self,
        id: &TransactionalId,
        timeout: Duration,
    ) -> Result<TransactionalProducer, RequestError> {
        let timeout_ms = timeout.as_millis().try_into().unwrap_or(u64::MAX);
        let request_id = self.cluster().environment.random.next();
        let request = || v1::InitTransactionsRequest { transactional_id: id.to_string(), timeout_ms, request_id };
        let call = |channel| async { service(channel).init_transactions(request()).await };
        let answer =
            self.cluster().call(Target::Transaction(id.clone()), call).await.map_err(CallError::into_request_error)?;
        Ok(TransactionalProducer {
            client: self.clone(),
            id: id.clone(),
            current: reference(answer.value),
            is_unsettled: false,
        })
    }
}

impl TransactionalProducer {
    /// Begins a transaction. Sends a request only to abort an earlier one that has not ended.
    pub async fn begin(&mut self) -> Result<Transaction<'_>, TransactionError> {
        self.settle().await?;
        let reference = self.current.ok_or(TransactionError::Fenced)?;
        self.is_unsettled = true;
        Ok(Transaction { producer: self, reference, logs: BTreeMap::new(), is_incomplete: false })
    }

    /// Aborts the last transaction, unless it has ended.
    async fn settle(&mut self) -> Result<(), RequestError> {
        if let Some(transaction) = self.current.filter(|_| self.is_unsettled) {
            let ended = unless_refused(calls::end(&self.client, &self.id, transaction, Decision::Abort).await)?;
            // A refusal means that the producer is fenced. The default response names no next transaction.
            self.on_ended(ended.unwrap_or_default());
        }
        Ok(())
    }

    fn on_ended(&mut self, ended: v1::EndTransactionResponse) {
        self.current = ended.next.and_then(reference);
        self.is_unsettled = false;
    }
}

impl Transaction<'_> {
    /// Returns the reference to this transaction, for [`Client::resolve_transaction`].
    pub const fn reference(&self) -> TransactionRef {
        self.reference
    }

    /// Returns a record with this value and the present time.
    pub fn record(&self, value: impl Into<Bytes>) -> Record {
        Record::new(self.producer.client.cluster().environment.clock.wall(), value.into())
    }

    /// Appends `records` as one batch, and returns their offsets. After an error, or if this future is dropped,
    /// the transaction cannot commit.
    pub async fn append(
        &mut self,
        log: impl Into<LogRef<'_>>,
        records: &[Record],
    ) -> Result<OffsetRange, TransactionError> {
        if self.is_incomplete {
            return Err(TransactionError::Aborted);
        }
        // The flag stays set if this append fails or its future is dropped.
        self.is_incomplete = true;
        let log: LogRef<'_> = log.into();
        let name = log.name();
        let first_append = NextAppend { log_id: log.id_on_wire(), sequence: Sequence::new(0) };
        let NextAppend { log_id, sequence } = self.logs.get(name).copied().unwrap_or(first_append);

        let mut builder = BatchBuilder::new(Compression::None);
        for record in records {
            builder.push(record)?;
        }
        let count = builder.count();
        let TransactionRef { producer, epoch } = self.reference;
        let producer = Producer { id: ProducerId::new(producer), epoch: ProducerEpoch::new(epoch), sequence };
        let batch = batch::in_transaction(builder.finish(None)?, producer);

        let request = v1::AppendInTransactionRequest {
            transactional_id: self.producer.id.to_string(),
            log: name.to_string(),
            log_id,
            batch,
        };
        let call = |channel| async { service(channel).append_in_transaction(request.clone()).await };
        let answer = self.producer.client.cluster().call(Target::Leader(name.clone()), call).await;
        let NodeResponse { address, value } = answer.map_err(|error| append_error(name, error))?;
        match value.outcome {
            Some(Outcome::Appended(appended)) if appended.end.checked_sub(appended.start) == Some(count.into()) => {
                let next = NextAppend { log_id: appended.log_id, sequence: sequence.advance(count) };
                self.logs.insert(name.clone(), next);
                self.is_incomplete = false;
                Ok(OffsetRange::new(Offset::new(appended.start), Offset::new(appended.end)))
            }
            other => {
                Err(RequestError::Protocol { address, violation: format!("{other:?} answers {count} records") }.into())
            }
        }
    }

    /// Commits. A read after a later [barrier](Client::barrier) then returns the records.
    pub async fn commit(self) -> Result<(), TransactionError> {
        let Self { producer, reference: transaction, logs, is_incomplete } = self;
        if is_incomplete {
            producer.settle().await?;
            return Err(TransactionError::Aborted);
        }
        let ended = match calls::end(&producer.client, &producer.id, transaction, Decision::Commit).await {
            Ok(ended) => ended,
            // No earlier attempt can have committed, so that the refusal is the outcome.
            Err(error @ CallError::Refused { maybe_done: false, .. }) => {
                if !is_refused(&error) {
                    return Err(error.into_request_error().into());
                }
                v1::EndTransactionResponse::default()
            }
            Err(error) => {
                return Err(TransactionError::OutcomeUnknown { transaction, source: error.into_request_error() });
            }
        };
        producer.on_ended(ended);
        if ended.is_committed || logs.is_empty() { Ok(()) } else { Err(TransactionError::Aborted) }
    }

    /// Aborts. After an error, the transaction is like one that was dropped.
    pub async fn abort(self) -> Result<(), RequestError> {
        self.producer.settle().await
    }
}

fn append_error(log: &LogName, error: CallError) -> TransactionError {
    match error {
        _ if is_refused(&error) => TransactionError::Aborted,
        CallError::Refused { refusal, .. } if matches!(refusal.error.kind, Some(Kind::UnknownLog(_))) => {
            TransactionError::UnknownLog { log: log.clone() }
        }
        error => error.into_request_error().into(),
    }
}

/// Converts the producer in a response; `None` if its epoch is out of range.
fn reference(producer: v1::TransactionalProducer) -> Option<TransactionRef> {
    Some(TransactionRef { producer: producer.id, epoch: producer.epoch.try_into().ok()? })
}
