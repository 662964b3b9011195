//! Appends that resolve an unknown outcome by themselves.
//!
//! ```text
//!   append ─▶ OutcomeUnknown ─▶ resolve ─┬─▶ appended ────────────────────▶ offsets
//!                                  ▲     ├─▶ not appended ────────────────▶ Unavailable
//!                                  │     ├─▶ forgotten, permanent error ──▶ OutcomeUnknown
//!                                  └─────┘ retryable error
//! ```

use quipu_protocol::OffsetRange;
use quipu_protocol::batch::Record;

use crate::{AppendError, Client, Producer, Resolution};

impl Producer {
    /// Same as [`append`](Self::append), but [resolves](Client::resolve) an unknown outcome. That has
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
        let (client, began) = (Client::of(cluster), cluster.now());
        loop {
            let resolved = client.resolve(self.log(), *append).await;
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
