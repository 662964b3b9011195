//! Runs the waiting transactions as one *group*, on a thread for blocking work. They run one after the other on one
//! connection, and their changed pages are then committed to the log together.

use std::future::poll_fn;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use quipu_sdk::Offset;
use quipu_sdk::environment::Clock;
use tokio::sync::{mpsc, oneshot};

use crate::config::ConnectionHook;
use crate::error::Error;
use crate::file::DatabaseFile;
use crate::limits::{GRACE, GROUP_TIME};
use crate::record::Changes;
use crate::sandbox::Sandbox;

/// The closure of a transaction, which reports its own output.
pub(crate) type Work = Box<dyn FnOnce(&mut Sandbox) + Send>;

/// A transaction that waits for the primary.
pub(crate) struct Transaction {
    pub(crate) run: Work,
    pub(crate) time_limit: Duration,
    /// Receives the outcome of its group.
    pub(crate) reply: oneshot::Sender<Result<(), Error>>,
}

/// The waiting transactions. The primary's task takes the first transaction of a group from it, and the thread that
/// runs the group takes the others.
pub(crate) struct Queue {
    transactions: Mutex<mpsc::Receiver<Transaction>>,
}

impl Queue {
    pub(crate) fn new(transactions: mpsc::Receiver<Transaction>) -> Self {
        Self { transactions: Mutex::new(transactions) }
    }

    pub(crate) async fn next(&self) -> Option<Transaction> {
        poll_fn(|context| self.transactions.lock().poll_recv(context)).await
    }

    fn try_next(&self) -> Option<Transaction> {
        self.transactions.lock().try_recv().ok()
    }

    /// Rejects all later transactions, and drops those that wait.
    pub(crate) async fn close(&self) {
        self.transactions.lock().close();
        while self.next().await.is_some() {}
    }
}

/// The transactions that have begun to run together.
pub(crate) struct Group {
    clock: Arc<dyn Clock>,
    members: Mutex<Members>,
}

struct Members {
    /// The reply channel of each transaction. `None` once the outcome was sent; no further transaction may join then.
    replies: Option<Vec<oneshot::Sender<Result<(), Error>>>>,
    /// Time limit of the transaction that has begun last.
    last_time_limit: Duration,
    /// Monotonic time at which that transaction began.
    last_began: Duration,
}

impl Group {
    /// Begins a group whose first transaction is `first`. Returns the group, and the closure of that transaction.
    pub(crate) fn begin(clock: &Arc<dyn Clock>, first: Transaction) -> (Self, Work) {
        let members = Members {
            replies: Some(vec![first.reply]),
            last_time_limit: first.time_limit,
            last_began: clock.monotonic(),
        };
        (Self { clock: Arc::clone(clock), members: Mutex::new(members) }, first.run)
    }

    /// Runs `first`, and then further transactions from `queue` until it is empty or [`GROUP_TIME`] has passed. Returns
    /// the connection for reuse, and the changes of all these transactions.
    ///
    /// Fails with [`Error::NotPrimary`] if the file is damaged, or is not at the offset `next`.
    pub(crate) fn execute(
        &self,
        first: Work,
        queue: &Queue,
        file: &DatabaseFile,
        next: Offset,
        idle_writer: Option<Sandbox>,
        hook: Option<&ConnectionHook>,
    ) -> Result<(Sandbox, Changes), Error> {
        let (content, applied) = file.hold()?;
        if applied != next || file.damage().borrow().is_some() {
            return Err(Error::NotPrimary);
        }
        // A rebuild may have replaced the file by one at the same offset.
        let mut writer = match idle_writer.filter(|writer| writer.is_based_on(&content.pages)) {
            Some(writer) => writer,
            None => Sandbox::writer(&content.pages, hook)?,
        };
        let deadline = self.clock.monotonic() + GROUP_TIME;
        first(&mut writer);
        while self.clock.monotonic() < deadline
            && writer.check().is_ok()
            && let Some(run) = self.admit_next(queue)
        {
            run(&mut writer);
        }
        let changes = writer.take_changes()?;
        Ok((writer, changes))
    }

    /// Adds the next waiting transaction to the group, and returns its closure. Returns `None` if no transaction waits,
    /// or if the group already has its outcome.
    fn admit_next(&self, queue: &Queue) -> Option<Work> {
        let mut members = self.members.lock();
        let replies = members.replies.as_mut()?;
        let transaction = queue.try_next()?;
        replies.push(transaction.reply);
        members.last_time_limit = transaction.time_limit;
        members.last_began = self.clock.monotonic();
        Some(transaction.run)
    }

    /// Completes once a closure has outlasted its time limit, although its statements were interrupted.
    pub(crate) async fn stuck(&self) -> Error {
        loop {
            let Members { last_time_limit: limit, last_began: began, .. } = *self.members.lock();
            let deadline = began.saturating_add(limit).saturating_add(GRACE);
            let remaining = deadline.saturating_sub(self.clock.monotonic());
            if remaining.is_zero() {
                return Error::Stuck { limit };
            }
            // The next transaction may have a shorter limit.
            self.clock.sleep(remaining.min(GRACE)).await;
        }
    }

    /// Sends `outcome` to all its transactions.
    pub(crate) fn reply(&self, outcome: &Result<(), Error>) {
        for reply in self.members.lock().replies.take().unwrap_or_default() {
            // The send fails only if the caller has stopped waiting.
            let _ = reply.send(outcome.clone());
        }
    }
}
