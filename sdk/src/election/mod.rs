//! Elections of a log's writer.
//!
//! ```text
//!   watch the log's lease, and its session ─▶ vacant at epoch e ─▶ acquire if the epoch is still e
//!        ▲                                                            │ mismatch     │ won
//!        └────────────────────────────────────────────────────────────┘              ▼
//!                                         release ◀─ fenced, expired, resigned ◀─ hold
//! ```
//!
//! The log decides who leads, and a coordinator decides if the leader is alive. A candidate writes
//! nothing while it waits.
//!
//! # Invariant
//! At most one lease of a log may answer at a time. A lease is replaced only after its holder has
//! released it, its session has ended, or a fence was reported to the session one timeout ago. In each
//! case the holder has stopped answering before.

mod lease;
mod watch;

pub(crate) use lease::LeaseState;
pub use lease::WriterLease;
pub use watch::{WriterState, WriterWatch};

use self::watch::{HANDOVER, Vacancy};
use crate::{Client, LogRef, WriterError};

impl Client {
    /// Waits until this client leads `log` under `name`, 1 to 256 bytes that others see. For a program
    /// with a [`Replica`](crate::Replica), [`Replica::campaign`](crate::Replica::campaign) does more.
    ///
    /// A candidate never deposes a leader whose session is alive, unless that may no longer append. It does fence a writer that has called
    /// [`acquire_writer`](Self::acquire_writer) itself. Retries have no time limit. Dropping the future
    /// ends the campaign. The log stays awake while it has a candidate or a leader.
    ///
    /// ```no_run
    /// # use quipu_sdk::{Client, LogName, ProducerConfig};
    /// # async fn example(client: &Client, log: &LogName) -> Result<(), quipu_sdk::BoxError> {
    /// let lease = client.campaign(log, "db-1").await?;
    /// let producer = client.producer(log, ProducerConfig::default().writer_epoch(lease.writer().epoch))?;
    /// producer.append(vec![producer.record("written by the leader")]).await?;
    /// lease.resign().await?;
    /// # Ok(())
    /// # }
    /// ```
    pub async fn campaign(&self, log: impl Into<LogRef<'_>>, name: &str) -> Result<WriterLease, WriterError> {
        let mut watch = self.watch_writer(log);
        loop {
            match watch.vacancy(name).await? {
                (log, epoch, Vacancy::Free) => {
                    if let Some(lease) = WriterLease::acquire(self, log, name, epoch).await? {
                        return Ok(lease);
                    }
                }
                (log, epoch, Vacancy::Revoked) => match self.acquire_writer(log, name).if_epoch(epoch).await {
                    Ok(_) => watch.on_fence_reported(),
                    Err(error) if error.is_retryable() || matches!(error, WriterError::EpochMismatch { .. }) => {}
                    Err(error) => return Err(error),
                },
            }
        }
    }

    /// Deposes the leader of `log` in favour of the candidate `name`, whose [campaign](Self::campaign) has to run. The
    /// other candidates leave it the first 2 s after the leader has stepped down.
    pub async fn hand_over(&self, log: impl Into<LogRef<'_>>, name: &str) -> Result<(), WriterError> {
        self.acquire_writer(log.into(), &format!("{HANDOVER}{name}")).await.map(drop)
    }

    /// Observes the writer of a log. Unless the log is named [by its id](LogRef::new), the first answer
    /// binds the watch to the log that has the name then.
    pub fn watch_writer<'a>(&self, log: impl Into<LogRef<'a>>) -> WriterWatch {
        WriterWatch::new(self.cluster(), log.into())
    }
}
