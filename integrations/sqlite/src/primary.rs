//! The task that campaigns, and commits transactions while this copy is the primary.
//!
//! ```text
//!   standby ─▶ elected ─▶ run the waiting transactions ─▶ append their pages ─▶ reply ─┐
//!      ▲                        ▲                                │ deposed             │
//!      │                        └────────────────────────────────┼─────────────────────┘
//!      └─────────────────────────────────────────────────────────┘
//! ```
//!
//! A *group* is the transactions that are committed together. One group is in flight at a time, and the next one
//! gathers meanwhile. A group is appended only at the offset of the state on which it ran. Callers get the output,
//! error or panic of their closure only after the log has confirmed that this state was the newest one.
//!
//! Invariant: A copy that cannot commit gives up its leadership within a time limit, and does not campaign.

use std::future::pending;
use std::pin::pin;
use std::sync::{Arc, Weak};
use std::time::Duration;

use quipu_sdk::{Environment, Leadership, Lost, Offset, Replica, ReplicaError, View};
use tokio::sync::watch;

use crate::blocking;
use crate::config::ConnectionHook;
use crate::error::Error;
use crate::file::DatabaseFile;
use crate::group::{Group, Queue, Work};
use crate::health::Health;
use crate::limits::RESIGNATION_PAUSE;
use crate::machine::Machine;
use crate::reads::Reads;
use crate::record::Changes;
use crate::sandbox::Sandbox;

/// Role of a copy.
#[derive(Clone)]
pub(crate) enum Role {
    Standby,
    Primary(Weak<Leadership<Machine>>),
    /// The copy will never be the primary again, for this reason.
    Retired(Error),
}

impl Role {
    pub(crate) fn leadership(&self) -> Option<Arc<Leadership<Machine>>> {
        if let Self::Primary(leadership) = self { leadership.upgrade() } else { None }
    }
}

/// The state of the task that campaigns, and that commits while this copy is the primary.
pub(crate) struct Candidate {
    pub(crate) environment: Environment,
    pub(crate) name: String,
    pub(crate) replica: Replica<Machine>,
    pub(crate) file: Arc<DatabaseFile>,
    pub(crate) hook: Option<ConnectionHook>,
    pub(crate) reads: Arc<Reads>,
    pub(crate) health: Arc<Health>,
    pub(crate) queue: Arc<Queue>,
    pub(crate) role: watch::Sender<Role>,
    /// True while this copy pauses its campaign so that another copy can win. It is set when the user makes the copy
    /// resign, and when the file or a connection has failed.
    pub(crate) has_resigned: watch::Sender<bool>,
}

impl Candidate {
    pub(crate) async fn run(self) {
        let reason = loop {
            match self.stand_by().await {
                Ok(leadership) => self.serve_as_primary(Arc::new(leadership)).await,
                Err(error) => break error,
            }
        };
        if !matches!(reason, Error::Closed | Error::Replica(ReplicaError::Closed)) {
            let error = &reason as &dyn std::error::Error;
            tracing::error!(log = %self.replica.log(), error, "this copy cannot become the primary any more");
        }
        self.role.send_replace(Role::Retired(reason));
        // Dropping the queue would not be enough, since a stuck closure may keep it alive.
        self.queue.close().await;
    }

    /// Acts as the primary until `leadership` is lost, or until this copy cannot commit any more.
    async fn serve_as_primary(&self, leadership: Arc<Leadership<Machine>>) {
        tracing::info!(log = %self.replica.log(), epoch = %leadership.epoch(), "this copy is the primary");
        self.role.send_replace(Role::Primary(Arc::downgrade(&leadership)));
        let Err(reason) = self.lead(&leadership).await;
        self.role.send_replace(Role::Standby);
        let error = &reason as &dyn std::error::Error;
        tracing::info!(log = %self.replica.log(), error, "this copy is no longer the primary");

        // A copy with a failing disk or hook must not win the next election. A disk that fails also stops the replica.
        self.health.record_error(&reason);
        if matches!(reason, Error::File { .. } | Error::Connect(_)) {
            self.has_resigned.send_replace(true);
        }
    }

    /// Rejects transactions until this copy is elected.
    async fn stand_by(&self) -> Result<Leadership<Machine>, Error> {
        let mut campaign = pin!(self.campaign());
        loop {
            tokio::select! {
                biased;
                leadership = &mut campaign => return leadership,
                Some(transaction) = self.queue.next() => {
                    // The send fails only if the caller has stopped waiting.
                    let _ = transaction.reply.send(Err(Error::NotPrimary));
                }
            }
        }
    }

    /// Waits until this copy is elected, and its running reads have ended. A read keeps commits from being applied, so
    /// the campaign is suspended during a long one.
    async fn campaign(&self) -> Result<Leadership<Machine>, Error> {
        self.pause_after_resignation().await;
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

    /// If this copy has resigned, waits for [`RESIGNATION_PAUSE`]. A call of `become_primary` ends the pause early.
    async fn pause_after_resignation(&self) {
        let mut has_resigned = self.has_resigned.subscribe();
        let is_wanted_again = async { has_resigned.wait_for(|has_resigned| !has_resigned).await.is_ok() };
        tokio::select! {
            biased;
            _ = is_wanted_again => {}
            _ = self.replica.stopped() => {}
            () = self.environment.clock.sleep(RESIGNATION_PAUSE) => {}
        }
        self.has_resigned.send_replace(false);
    }

    /// Commits one group after the other. Returns the error after which this copy cannot go on as the primary.
    async fn lead(&self, leadership: &Leadership<Machine>) -> Result<std::convert::Infallible, Error> {
        let mut next = leadership.peek(View::next_offset).await?;
        let mut idle_writer = None;
        loop {
            let first = tokio::select! {
                biased;
                _ = leadership.lost() => return Err(Error::NotPrimary),
                first = self.queue.next() => first.ok_or(Error::Closed)?,
            };
            let (group, first) = Group::begin(&self.environment.clock, first);
            let group = Arc::new(group);
            let outcome = async {
                let (writer, changes) = self.execute(&group, first, idle_writer.take(), next).await?;
                commit_unless_stalled(leadership, changes, &mut next).await?;
                idle_writer = Some(writer);
                Ok(())
            }
            .await;
            match outcome {
                // After these failures the group has no effect, so this copy can go on with the next one.
                Ok(()) | Err(Error::NotAppended(_) | Error::TooLarge { .. }) => group.reply(&outcome),
                Err(error) => {
                    // The role changes before the replies, so that a caller which then waits for it does not find the old one.
                    self.role.send_replace(Role::Standby);
                    group.reply(&Err(error.clone()));
                    return Err(error);
                }
            }
        }
    }

    /// Runs `group` on the state at `next`. Gives it up if one of its closures does not end.
    async fn execute(
        &self,
        group: &Arc<Group>,
        first: Work,
        idle_writer: Option<Sandbox>,
        next: Offset,
    ) -> Result<(Sandbox, Changes), Error> {
        let running_group = Arc::clone(group);
        let file = Arc::clone(&self.file);
        let queue = Arc::clone(&self.queue);
        let reads = Arc::clone(&self.reads);
        let hook = self.hook.clone();
        let job = move || {
            // The group counts as a running read: even after it was given up, it holds the file, and keeps commits from
            // being applied. It has no time limit of its own, because each of its closures has one.
            let _running = reads.begin(Duration::MAX);
            running_group.execute(first, &queue, &file, next, idle_writer, hook.as_ref())
        };
        tokio::select! {
            biased;
            executed = blocking::run(&self.environment, job) => executed,
            error = group.stuck() => Err(error),
        }
    }
}

/// Commits `changes`, but stops waiting if the replica stalls. A read that never ends would keep the changes from being
/// applied to the file, and so the commit from returning.
async fn commit_unless_stalled(
    leadership: &Leadership<Machine>,
    changes: Changes,
    next: &mut Offset,
) -> Result<(), Error> {
    let stalled = async {
        if !matches!(leadership.lost().await, Lost::Stalled { .. }) {
            pending::<()>().await;
        }
    };
    tokio::select! {
        biased;
        committed = commit(leadership, changes, next) => committed,
        () = stalled => Err(Error::OutcomeUnknown),
    }
}

/// Appends `changes` at `next`, and waits until the database file has them.
async fn commit(leadership: &Leadership<Machine>, changes: Changes, next: &mut Offset) -> Result<(), Error> {
    if changes.pages.is_empty() {
        // The closures have only read, so nothing is appended. Their results are valid only if no newer primary has
        // written to the log meanwhile.
        let end = leadership.replica().read(View::next_offset).await?;
        return if end == *next { Ok(()) } else { Err(Error::NotPrimary) };
    }
    for record in changes.into_records() {
        let convert_error = if record.commit().is_some() { Error::of_commit } else { Error::before_commit };
        leadership.propose_at(*next, record.bytes().clone()).await.map_err(convert_error)?;
        *next = next.next();
    }
    Ok(())
}
