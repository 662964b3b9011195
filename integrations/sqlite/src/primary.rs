//! The task that campaigns, and commits transactions while this copy is the primary.
//!
//! ```text
//!   standby ─▶ elected ─▶ run the waiting transactions ─▶ append their pages ─▶ reply ─┐
//!      ▲                        ▲                                │ deposed             │
//!      │                        └────────────────────────────────┼─────────────────────┘
//!      └─────────────────────────────────────────────────────────┘
//! ```
//!
//! One group is in flight at a time, and the next one gathers meanwhile. A group is appended only at the
//! offset of the state on which it ran. No caller gets an output, an error or a panic of its closure
//! before the log has confirmed that.

use std::pin::pin;
use std::sync::Arc;

use quipu_sdk::{Environment, Leadership, Offset, Replica, ReplicaError, View};
use tokio::sync::{Mutex, mpsc, oneshot, watch};

use crate::blocking;
use crate::error::Error;
use crate::file::DatabaseFile;
use crate::limits::GROUP_TIME;
use crate::machine::Machine;
use crate::reads::Reads;
use crate::record::Changes;
use crate::sandbox::Sandbox;
use crate::writer::Writer;

/// A transaction that waits for the primary.
pub(crate) struct Transaction {
    pub(crate) run: Box<dyn FnOnce(&mut Sandbox) + Send>,
    pub(crate) reply: Reply,
}

/// Receives the outcome of a transaction's group.
type Reply = oneshot::Sender<Result<(), Error>>;

/// Role of a copy.
#[derive(Clone)]
pub(crate) enum Role {
    Standby,
    Primary,
    /// It will never be the primary again.
    Retired(Error),
}

impl Role {
    pub(crate) const fn is_primary(&self) -> bool {
        matches!(self, Self::Primary)
    }
}

/// See the module.
pub(crate) struct Candidate {
    pub(crate) environment: Environment,
    pub(crate) name: String,
    pub(crate) replica: Replica<Machine>,
    pub(crate) file: Arc<DatabaseFile>,
    pub(crate) reads: Arc<Reads>,
    /// Locked by this task or by its blocking job, in turns.
    pub(crate) queue: Arc<Mutex<mpsc::Receiver<Transaction>>>,
    pub(crate) role: watch::Sender<Role>,
}

impl Candidate {
    pub(crate) async fn run(self) {
        let reason = loop {
            let leadership = match self.stand_by().await {
                Ok(leadership) => leadership,
                Err(error) => break error,
            };
            tracing::info!(log = %self.replica.log(), epoch = %leadership.epoch(), "this copy is the primary");
            self.role.send_replace(Role::Primary);
            let Err(reason) = self.lead(&leadership).await;
            self.role.send_replace(Role::Standby);
            let error = &reason as &dyn std::error::Error;
            tracing::info!(log = %self.replica.log(), error, "this copy is no longer the primary");
            // A copy with a failing disk must not win the next election.
            if matches!(reason, Error::File { .. }) {
                break reason;
            }
        };
        if !matches!(reason, Error::Closed | Error::Replica(ReplicaError::Closed)) {
            let error = &reason as &dyn std::error::Error;
            tracing::error!(log = %self.replica.log(), error, "this copy cannot become the primary any more");
        }
        self.role.send_replace(Role::Retired(reason));
    }

    /// Rejects transactions until this copy is elected.
    async fn stand_by(&self) -> Result<Leadership<Machine>, Error> {
        let (mut campaign, mut queue) = (pin!(self.campaign()), self.queue.lock().await);
        loop {
            tokio::select! {
                biased;
                leadership = &mut campaign => return leadership,
                Some(transaction) = queue.recv() => drop(transaction.reply.send(Err(Error::NotPrimary))),
            }
        }
    }

    /// Waits until this copy is elected, and can commit. During a long read it leaves the election to the others.
    async fn campaign(&self) -> Result<Leadership<Machine>, Error> {
        loop {
            let elected = async {
                let leadership = self.replica.campaign(&self.name).await?;
                self.reads.ended().await;
                Ok(leadership)
            };
            tokio::select! {
                biased;
                () = self.reads.long() => {}
                leadership = elected => return leadership,
            }
            tokio::select! {
                biased;
                reason = self.replica.stopped() => return Err(reason.into()),
                () = self.reads.ended() => {}
            }
        }
    }

    /// Commits groups, until the leadership or the local state is in doubt.
    async fn lead(&self, leadership: &Leadership<Machine>) -> Result<std::convert::Infallible, Error> {
        let mut next = leadership.peek(View::next_offset).await?;
        let mut idle_writer = None;
        loop {
            let first = tokio::select! {
                biased;
                _ = leadership.lost() => return Err(Error::NotPrimary),
                first = async { self.queue.lock().await.recv().await } => first.ok_or(Error::Closed)?,
            };
            let (replies, executed) = self.execute(first, idle_writer.take(), next).await?;
            let outcome = async {
                let (writer, changes) = executed?;
                commit(leadership, changes, &mut next).await?;
                idle_writer = Some(writer);
                Ok(())
            }
            .await;
            let must_resign = !matches!(outcome, Ok(()) | Err(Error::NotAppended(_) | Error::TooLarge { .. }));
            if must_resign {
                // Before the replies, so that a caller which waits for the role does not find the old one.
                self.role.send_replace(Role::Standby);
            }
            replies.into_iter().for_each(|reply| drop(reply.send(outcome.clone())));
            if must_resign {
                outcome?;
            }
        }
    }

    /// Runs `first` and the transactions behind it on the state at `next`.
    async fn execute(
        &self,
        first: Transaction,
        writer: Option<Writer>,
        next: Offset,
    ) -> Result<(Vec<Reply>, Result<(Writer, Changes), Error>), Error> {
        let (file, clock) = (Arc::clone(&self.file), Arc::clone(&self.environment.clock));
        let mut queue = Arc::clone(&self.queue).lock_owned().await;
        blocking::run(&self.environment, move || {
            let mut replies = vec![first.reply];
            let executed = file.hold().and_then(|(_unchanged, applied)| {
                if applied != next {
                    return Err(Error::NotPrimary);
                }
                let mut writer = writer.filter(|writer| !writer.is_full()).map_or_else(|| Writer::open(&file), Ok)?;
                let deadline = clock.monotonic() + GROUP_TIME;
                (first.run)(writer.sandbox());
                while clock.monotonic() < deadline
                    && let Ok(transaction) = queue.try_recv()
                {
                    (transaction.run)(writer.sandbox());
                    replies.push(transaction.reply);
                }
                writer.take_changes().map(|changes| (writer, changes))
            });
            Ok((replies, executed))
        })
        .await
    }
}

/// Appends `changes` at `next`, and waits until the database file has them.
async fn commit(leadership: &Leadership<Machine>, changes: Changes, next: &mut Offset) -> Result<(), Error> {
    if changes.pages.is_empty() {
        // The closures have only read, and a newer primary may have changed the rows.
        let end = leadership.replica().read(View::next_offset).await?;
        return if end == *next { Ok(()) } else { Err(Error::NotPrimary) };
    }
    for record in changes.into_records() {
        let failed = if record.commit().is_some() { Error::of_commit } else { Error::before_commit };
        leadership.propose_at(*next, record.bytes().clone()).await.map_err(failed)?;
        *next = next.next();
    }
    Ok(())
}
