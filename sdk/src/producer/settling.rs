//! Appends that resolve an unknown outcome by themselves.
//!
//! ```text
//!   append ─▶ OutcomeUnknown ─▶ resolve ─┬─▶ appended ────────────────────▶ offsets
//!                                  ▲     ├─▶ not appended ────────────────▶ Unavailable
//!                                  │     ├─▶ forgotten, permanent error ──▶ OutcomeUnknown
//!                                  └─────┘ retryable error
//! ```

use std::sync::Arc;

use quipu_protocol::batch::Record;
use quipu_protocol::v1::records_client::RecordsClient;
use quipu_protocol::{OffsetRange, v1};

use crate::cluster::{Cluster, Target};
use crate::requests::decode;
use crate::{AppendError, AppendId, LogError, LogRef, Producer, Resolution, WriterError};

impl Producer {
    /// Same as [`append`](Self::append), but [resolves](crate::Client::resolve) an unknown outcome. That has
    /// no time limit: it lasts until the log has a leader again. If the future is dropped, the outcome
    /// stays unknown.
    ///
    /// A [gapless](crate::ProducerConfig::gapless) producer stops at the unknown outcome, even if the
    /// records were appended. Other producers continue.
    ///
    /// # Errors
    /// - [`AppendError::Unavailable`] if the records were not appended in time. They never will be,
    ///   and the call may be repeated.
    /// - [`AppendError::OutcomeUnknown`] only if the outcome cannot be resolved: the producer is not
    ///   idempotent, the log has [forgotten](Resolution::Forgotten) the append, or `resolve` fails
    ///   permanently, for example because the log was deleted.
    /// - The other errors of `append`. Nothing was appended.
    pub async fn append_settled(&self, records: Vec<Record>) -> Result<OffsetRange, AppendError> {
        let outcome = self.append(records).await;
        self.settle(outcome).await
    }

    /// Resolves the `outcome` of an append of this producer if it is unknown, as
    /// [`append_settled`](Self::append_settled) does. Returns other outcomes unchanged.
    pub(crate) async fn settle(&self, outcome: Result<OffsetRange, AppendError>) -> Result<OffsetRange, AppendError> {
        let Err(AppendError::OutcomeUnknown { append: Some(append), waited, last }) = &outcome else { return outcome };
        let cluster = self.cluster();
        let began = cluster.now();
        loop {
            let resolved = resolve(cluster, self.log().into(), *append).await;
            match resolved {
                Ok(Resolution::Appended(range)) => return Ok(range),
                Ok(Resolution::NotAppended) => {
                    let waited = *waited + cluster.now().saturating_sub(began);
                    return Err(AppendError::Unavailable { waited, last: last.clone() });
                }
                Ok(Resolution::Forgotten) => return outcome,
                Err(error) => {
                    tracing::debug!(log = %self.log(), %error, "an append was not resolved");
                    if !error.is_retryable() {
                        return outcome;
                    }
                }
            }
            cluster.back_off().await;
        }
    }
}

/// Decides the outcome of an append for good.
pub(crate) async fn resolve(
    cluster: &Arc<Cluster>,
    named: LogRef<'_>,
    append: AppendId,
) -> Result<Resolution, WriterError> {
    let log = named.name();
    let appended_to = append.log.map_or(named, |id| LogRef::new(log, id));
    let log_id = appended_to.settled(cluster).await.map_err(|error| LogError::of(log, error))?.get();
    let request = || v1::ResolveRequest {
        log: log.to_string(),
        producer_id: append.producer.get(),
        producer_epoch: append.epoch.get().into(),
        sequence: append.sequence.get(),
        log_id,
    };
    let call = |channel| async { RecordsClient::new(channel).resolve(request()).await };
    let answer = cluster.call(Target::Leader(log.clone()), call).await;
    decode(answer.map_err(|error| WriterError::of(log, error))?).map_err(WriterError::from)
}
