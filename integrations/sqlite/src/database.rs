//! The handle of one copy of a database.

use std::ops::ControlFlow;
use std::panic::resume_unwind;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;
use std::{fmt, thread};

use quipu_sdk::environment::Task;
use quipu_sdk::{
    Checkpoint, Client, Environment, Offset, Progress, Replica, ReplicaError, StateProblem, StateStatus, View,
};
use rusqlite::Connection;
use tokio::sync::{Mutex, mpsc, oneshot, watch};

use crate::call::{Call, Caller};
use crate::config::Config;
use crate::error::{Error, invalid};
use crate::file::{Content, DatabaseFile};
use crate::group::{Queue, Transaction};
use crate::health::Health;
use crate::limits::{GRACE, HANDOVER_ATTEMPTS, QUEUED_TRANSACTIONS};
use crate::machine::Machine;
use crate::primary::{Candidate, Role};
use crate::reads::Reads;
use crate::sandbox::Sandbox;
use crate::{blocking, import, start};

/// One copy of a replicated SQLite database. Cheap to clone. It stops when the last clone is dropped.
///
/// All closures run on threads for blocking work. They must not wait for other calls of the database. Their statements are
/// interrupted when their future is dropped, and after the [`time_limit`](Config::time_limit).
#[derive(Clone)]
pub struct Database {
    inner: Arc<Inner>,
}

struct Inner {
    config: Config,
    name: String,
    environment: Environment,
    client: Client,
    replica: Replica<Machine>,
    file: Arc<DatabaseFile>,
    reads: Arc<Reads>,
    health: Arc<Health>,
    /// Passes transactions to the candidate's task.
    queue: mpsc::Sender<Transaction>,
    role: watch::Receiver<Role>,
    /// See [`Candidate::has_resigned`].
    has_resigned: watch::Sender<bool>,
    /// Set when the database closes. It interrupts all running statements.
    is_closing: Arc<AtomicBool>,
    /// The task that campaigns and commits; `None` if this copy is no candidate, or was closed.
    candidate: Mutex<Option<Task>>,
    /// The tasks that repair the file, and that watch the copy's health.
    watchers: Mutex<Vec<Task>>,
}

impl Database {
    /// Starts a copy. It checks the database in its directory, catches up in the background, and then campaigns.
    /// `environment` is usually [`quipu_sdk::system::environment`].
    ///
    /// If no majority answers within 5 s, it starts with its local database, so that [`read_local`](Self::read_local) works.
    ///
    /// # Errors
    /// No error erases a database in the directory: see [`Error::OtherDatabase`].
    pub async fn open(config: Config, environment: Environment) -> Result<Self, Error> {
        config.check()?;
        let client = Client::new(config.client.clone(), environment.clone()).map_err(ReplicaError::from)?;
        let name = config.name.clone().unwrap_or_else(|| format!("sqlite-{:012x}", environment.random.next() >> 16));
        let starting = environment.states.starting(&config.log, &name);
        let (replica, file) = start::start(&config, &name, &client, &environment).await?;
        drop(starting);
        let repair = environment.tasks.spawn("sqlite-repair", Box::pin(start::repair(&file, replica.clone())));

        let reads = Arc::new(Reads::new(Arc::clone(&environment.clock)));
        let health = Arc::new(Health::new(&environment, &file, &reads, config.on_connect.clone()));
        let watch = environment.tasks.spawn("sqlite-health", Box::pin(Arc::clone(&health).watch(replica.clone())));
        let (queue, transactions) = mpsc::channel(QUEUED_TRANSACTIONS);
        let first_role = if config.is_candidate { Role::Standby } else { Role::Retired(Error::NotPrimary) };
        let (roles, role) = watch::channel(first_role);
        let has_resigned = watch::Sender::new(false);
        let mut candidate_task = None;
        if config.is_candidate {
            let candidate = Candidate {
                environment: environment.clone(),
                name: name.clone(),
                replica: replica.clone(),
                file: Arc::clone(&file),
                hook: config.on_connect.clone(),
                reads: Arc::clone(&reads),
                health: Arc::clone(&health),
                queue: Arc::new(Queue::new(transactions)),
                role: roles,
                has_resigned: has_resigned.clone(),
            };
            candidate_task = Some(environment.tasks.spawn("sqlite-candidate", Box::pin(candidate.run())));
        }
        let inner = Inner {
            config,
            name,
            environment,
            client,
            replica,
            file,
            reads,
            health,
            queue,
            role,
            has_resigned,
            is_closing: Arc::default(),
            candidate: candidate_task.into(),
            watchers: vec![repair, watch].into(),
        };
        Ok(Self { inner: Arc::new(inner) })
    }

    /// Waits until this copy is the primary. It may be deposed at any time afterwards.
    ///
    /// # Errors
    /// Fails if this copy will never be the primary: it is closed, has failed, or is no
    /// [candidate](Config::is_candidate).
    pub async fn primary(&self) -> Result<(), Error> {
        let mut role = self.inner.role.clone();
        let decided = role.wait_for(|role| !matches!(role, Role::Standby)).await;
        let is_primary = decided.is_ok_and(|role| matches!(*role, Role::Primary(_)));
        if is_primary { Ok(()) } else { Err(self.retirement_error()) }
    }

    /// True only if this copy is the primary, and no later one exists. Sends no request, and suits a load balancer's
    /// health check. It is false for a moment while the cluster elects a leader of its own.
    pub fn is_primary(&self) -> bool {
        self.inner.role.borrow().leadership().is_some_and(|leadership| leadership.may_answer())
    }

    /// Deposes the primary, and waits until this copy has taken its place, for example so that a new version can
    /// migrate the schema. A transaction that runs on the old primary meanwhile fails with [`Error::NotPrimary`].
    ///
    /// # Errors
    /// Fails like [`primary`](Self::primary), and if the cluster does not answer. Returns [`Error::NotElected`] if this
    /// copy cannot take the role now.
    pub async fn become_primary(&self) -> Result<(), Error> {
        let Inner { name, client, replica, role, has_resigned, .. } = &*self.inner;
        has_resigned.send_replace(false);
        for _ in 0..HANDOVER_ATTEMPTS {
            self.caught_up().await?;
            if matches!(*role.borrow(), Role::Standby) {
                self.check_electable().await?;
                client.hand_over(replica.log(), name).await.map_err(ReplicaError::from)?;
            }
            // Another copy wins if this one is slow, for example because it rebuilds its file.
            tokio::select! {
                biased;
                outcome = self.primary() => return outcome,
                elected = self.another_is_elected() => elected?,
            }
        }
        Err(Error::NotElected(format!("other copies have won {HANDOVER_ATTEMPTS} elections")))
    }

    /// Waits for the running reads to end. Fails if one does not end in time, or if the replica is stalled or outvoted.
    /// This copy would not campaign then, so deposing the primary would be useless.
    async fn check_electable(&self) -> Result<(), Error> {
        let Inner { config, environment, replica, reads, .. } = &*self.inner;
        if environment.clock.timeout(config.time_limit.saturating_add(GRACE), reads.ended()).await.is_err() {
            return Err(Error::NotElected("one of its closures has not returned".to_owned()));
        }
        match replica.status().problem {
            Some((StateProblem::Stalled | StateProblem::Outvoted, sentence)) => {
                Err(Error::NotElected(format!("it {sentence}")))
            }
            _ => Ok(()),
        }
    }

    /// Waits until another copy is the elected writer of the log.
    async fn another_is_elected(&self) -> Result<(), ReplicaError> {
        let mut writers = self.inner.client.watch_writer(self.inner.replica.log());
        loop {
            let writer = writers.next().await?;
            if writer.is_leader && writer.holder != self.inner.name {
                return Ok(());
            }
        }
    }

    /// Gives up the role of the primary, if this copy has it, and does not campaign for 2 s, so that another copy can
    /// win. This copy becomes a standby, and may be elected again later.
    ///
    /// # Errors
    /// Fails if the cluster has not confirmed the resignation. This copy has resigned nevertheless.
    pub async fn resign(&self) -> Result<(), Error> {
        let mut role = self.inner.role.clone();
        let Some(leadership) = role.borrow_and_update().leadership() else { return Ok(()) };
        self.inner.has_resigned.send_replace(true);
        let resigned = leadership.resign().await;
        // Wait until the role no longer says that this copy is the primary. Its next change can only be that.
        let _ = role.changed().await;
        Ok(resigned.map_err(ReplicaError::from)?)
    }

    /// Runs `work` in a transaction, and returns once the transaction is on stable storage on a majority of the log's
    /// replicas. An error of `work` rolls it back. If the future is dropped, the transaction is rolled back, unless
    /// `work` has returned already.
    ///
    /// Transactions run one after the other. Those that are waiting at the same time form a *group*, and are appended
    /// to the log together.
    ///
    /// `work` runs at most once. It may see earlier transactions of its group, which can still fail: pass
    /// data out only through its result. SQLite refuses `BEGIN`, `COMMIT`, `ROLLBACK`, `ATTACH`, `VACUUM`,
    /// temporary objects and most pragmas in it. Savepoints work.
    ///
    /// # Errors
    /// The transaction has no effect, unless the error is [`Error::OutcomeUnknown`].
    ///
    /// # Panics
    /// A panic of `work` rolls the transaction back, and continues in the caller.
    pub async fn transaction<T: Send + 'static>(
        &self,
        work: impl FnOnce(&Connection) -> rusqlite::Result<T> + Send + 'static,
    ) -> Result<T, Error> {
        let run = |sandbox: &mut Sandbox| {
            let output = sandbox.transaction(work)?;
            Ok(output.map_err(|error| sandbox.explain(error)))
        };
        let output = self.commit(self.inner.config.time_limit, run).await?;
        output.map_err(Error::from)
    }

    /// Runs a [`transaction`](Self::transaction) whose closure has an error type of its own. The reason for a refused
    /// statement is then only logged.
    pub async fn try_transaction<T: Send + 'static, E: From<rusqlite::Error> + Send + 'static>(
        &self,
        work: impl FnOnce(&Connection) -> Result<T, E> + Send + 'static,
    ) -> Result<Result<T, E>, Error> {
        self.commit(self.inner.config.time_limit, move |sandbox| sandbox.transaction(work)).await
    }

    /// Runs a [`transaction`](Self::transaction) that changes the schema. Foreign keys are checked only at the
    /// end, and their actions do not run. So `work` can [rebuild a table](https://sqlite.org/lang_altertable.html#otheralter)
    /// that others refer to: in a transaction, its `DROP TABLE` would cascade.
    pub async fn migrate<T: Send + 'static>(
        &self,
        work: impl FnOnce(&Connection) -> rusqlite::Result<T> + Send + 'static,
    ) -> Result<T, Error> {
        let run = |sandbox: &mut Sandbox| {
            let output = sandbox.migration(work)?;
            Ok(output.map_err(|error| sandbox.explain(error)))
        };
        let output = self.commit(self.inner.config.migration_time_limit, run).await?;
        output.map_err(Error::from)
    }

    /// Rebuilds the database without its free pages, so that the file of every copy shrinks. Runs on the primary, as one
    /// transaction that rewrites all pages: the result may have up to 1 GiB.
    ///
    /// # Errors
    /// Those of [`transaction`](Self::transaction).
    pub async fn vacuum(&self) -> Result<(), Error> {
        let output = self.commit(self.inner.config.migration_time_limit, |sandbox| Ok(sandbox.vacuum())).await?;
        output.map_err(Error::from)
    }

    /// Replaces an empty database by the ordinary SQLite file at `path`, in one transaction of up to 1 GiB.
    /// Runs on the primary, and does not change that file. The file of another copy is checked against its label.
    ///
    /// # Errors
    /// [`Error::NotEmpty`] if the database has a table, and those of [`transaction`](Self::transaction).
    pub async fn import(&self, path: impl Into<PathBuf>) -> Result<(), Error> {
        let extension = format!("import-{:x}", self.inner.environment.random.next());
        let path = path.into();
        let scratch = self.inner.file.path().with_extension(extension);
        let hook = self.inner.config.on_connect.clone();
        let source =
            blocking::run(&self.inner.environment, move || import::open(&path, &scratch, hook.as_ref())).await?;
        let import = move |sandbox: &mut Sandbox| Ok(sandbox.import(&source));
        let output = self.commit(self.inner.config.migration_time_limit, import).await?;
        let was_empty = output?;
        if was_empty { Ok(()) } else { Err(Error::NotEmpty) }
    }

    /// Runs `work` on the primary's connection. Returns its output once its group is acknowledged.
    ///
    /// Two channels answer: the closure sends its own output as soon as it returns, and the primary later sends the outcome
    /// of the whole group. The output counts only if the group was committed.
    async fn commit<T: Send + 'static>(
        &self,
        time_limit: Duration,
        work: impl FnOnce(&mut Sandbox) -> thread::Result<T> + Send + 'static,
    ) -> Result<T, Error> {
        let (call, _caller) = self.call(time_limit);
        let (output_sender, mut output_receiver) = oneshot::channel();
        let (reply, outcome_receiver) = oneshot::channel();
        let reads = Arc::clone(&self.inner.reads);
        let run = Box::new(move |sandbox: &mut Sandbox| {
            let _running = reads.begin(time_limit);
            let output = sandbox.run(&call, work);
            // The send fails only if the caller has stopped waiting.
            let _ = output_sender.send(output);
        });
        self.inner.queue.send(Transaction { run, time_limit, reply }).await.map_err(|_| self.retirement_error())?;

        let outcome_of_group = outcome_receiver.await.ok();
        let output = match output_receiver.try_recv() {
            Ok(Ok(output)) => Some(output),
            // An interrupted transaction has no effect, whatever the outcome of its group is.
            Ok(Err(interruption)) => return Err(interruption),
            Err(_) => None,
        };
        match (outcome_of_group, output) {
            (Some(Ok(())), Some(Ok(output))) => Ok(output),
            (Some(Ok(())), Some(Err(panic))) => resume_unwind(panic),
            (Some(Err(error)), _) => Err(error),
            // The primary has stopped after the closure had run, perhaps during the append.
            (None, Some(_)) => Err(Error::OutcomeUnknown),
            (_, None) => Err(self.retirement_error()),
        }
    }

    /// Runs `look` on a state with every transaction that has returned before this call, on any copy. Costs
    /// one round trip, which concurrent reads share.
    ///
    /// All statements of `look` see the same state. Reads run in parallel, but this copy applies no commit meanwhile,
    /// so run long reads on a standby. A standby does not campaign until its long reads have ended.
    pub async fn read<T: Send + 'static>(
        &self,
        look: impl FnOnce(&Connection) -> rusqlite::Result<T> + Send + 'static,
    ) -> Result<T, Error> {
        self.catch_up().await?;
        self.read_local(look).await
    }

    /// Runs `look` like [`read`](Self::read), but sends no request. The state has only acknowledged transactions. It
    /// may lack recent ones, and is empty at first in a new directory: see [`caught_up`](Self::caught_up).
    pub async fn read_local<T: Send + 'static>(
        &self,
        look: impl FnOnce(&Connection) -> rusqlite::Result<T> + Send + 'static,
    ) -> Result<T, Error> {
        let (call, _caller) = self.call(self.inner.config.time_limit);
        let reads = Arc::clone(&self.inner.reads);
        let hook = self.inner.config.on_connect.clone();
        let read = self.with_file(move |content| {
            let _running = reads.begin(call.time_limit());
            let mut reader = match content.take_reader() {
                Some(idle) => idle,
                None => Sandbox::reader(&content.pages, hook.as_ref())?,
            };
            let output = reader.run(&call, |reader| look(reader.connection()).map_err(|error| reader.explain(error)));
            reader.check()?;
            // A connection with an open transaction must not be reused.
            if reader.connection().is_autocommit() {
                content.keep_reader(reader);
            }
            Ok(output??)
        });
        let outcome = read.await;
        if let Err(error) = &outcome {
            self.inner.health.record_error(error);
        }
        outcome
    }

    /// Writes the state that [`read`](Self::read) would see to a new, ordinary SQLite file, and syncs it.
    /// Commits continue meanwhile. The file has the mode 0600, and is removed after a failure.
    pub async fn export(&self, path: impl Into<PathBuf>) -> Result<(), Error> {
        self.catch_up().await?;
        self.export_local(path).await
    }

    /// Writes a file like [`export`](Self::export), with the state of [`read_local`](Self::read_local). Needs no cluster.
    pub async fn export_local(&self, path: impl Into<PathBuf>) -> Result<(), Error> {
        let path = path.into();
        let snapshot = self.with_file(|content| Ok(content.snapshot())).await?;
        blocking::run(&self.inner.environment, move || snapshot.export(&path)).await
    }

    /// Waits until this copy has caught up with its log.
    pub async fn caught_up(&self) -> Result<(), Error> {
        Ok(self.inner.replica.caught_up().await?)
    }

    /// Returns the progress of this copy, with its lag; see [`Replica::progress`].
    pub fn progress(&self) -> watch::Receiver<Progress> {
        self.inner.replica.progress()
    }

    /// Writes a checkpoint now; see [`Replica::checkpoint`]. Commits continue meanwhile.
    pub async fn checkpoint(&self) -> Result<Checkpoint, Error> {
        Ok(self.inner.replica.checkpoint().await?)
    }

    /// Returns the offset of this copy, its lag and its most severe problem; see [`Replica::status`].
    pub fn status(&self) -> StateStatus {
        self.inner.replica.status()
    }

    /// Stops this copy, for all clones. It interrupts running statements. A primary resigns, so that a standby takes over
    /// at once. The directory stays locked until the last clone is dropped, and its closures have returned.
    pub async fn close(&self) {
        let Inner { config, environment, replica, is_closing, candidate, watchers, .. } = &*self.inner;
        is_closing.store(true, Ordering::Relaxed);
        let close = async {
            replica.close().await;
            for watcher in watchers.lock().await.drain(..) {
                watcher.abort().await;
            }
            if let Some(candidate) = candidate.lock().await.take() {
                candidate.join().await;
            }
        };
        // Closing the replica takes at most three requests to the cluster. A longer wait means that a closure is stuck.
        if environment.clock.timeout(3 * config.client.request_timeout + GRACE, close).await.is_err() {
            tracing::warn!(log = %config.log, "a database is closed, although one of its closures has not returned");
        }
    }

    fn call(&self, time_limit: Duration) -> (Call, Caller) {
        Call::new(&self.inner.environment.clock, time_limit, &self.inner.is_closing)
    }

    /// Waits until the file is intact, and has every transaction that has returned before.
    async fn catch_up(&self) -> Result<(), Error> {
        self.inner.replica.read(|_| ()).await?;
        self.wait_until_intact().await
    }

    /// Waits until no damage of the file is known.
    async fn wait_until_intact(&self) -> Result<(), Error> {
        let mut damage = self.inner.file.damage();
        let is_intact = async { damage.wait_for(Option::is_none).await.is_ok() };
        tokio::select! {
            biased;
            _ = is_intact => Ok(()),
            reason = self.inner.replica.stopped() => Err(reason.into()),
        }
    }

    /// Runs `job` on a blocking thread, with the file locked against changes. The file then has at least the records
    /// that the replica had applied when this function was called.
    async fn with_file<T, J>(&self, mut job: J) -> Result<T, Error>
    where
        T: Send + 'static,
        J: FnOnce(&Content) -> Result<T, Error> + Send + 'static,
    {
        let Inner { config, environment, replica, file, .. } = &*self.inner;
        loop {
            // The wait has a limit, because a rebuild does not begin without a majority.
            match environment.clock.timeout(config.time_limit, self.wait_until_intact()).await {
                Ok(rebuilt) => rebuilt?,
                Err(_) => return Err(Error::Damaged(Arc::new(invalid("the rebuild has not ended yet".to_owned())))),
            }
            let needed: Offset = replica.peek(View::next_offset).await?;
            let file = Arc::clone(file);
            let attempt = move || {
                let (content, next) = file.hold()?;
                // The file goes back for a while if the replica has to restore an older checkpoint.
                if next < needed {
                    return Ok(ControlFlow::Continue(job));
                }
                let output = job(&content)?;
                Ok(ControlFlow::Break(output))
            };
            match blocking::run(environment, attempt).await? {
                ControlFlow::Break(output) => return Ok(output),
                ControlFlow::Continue(unused) => job = unused,
            }
        }
    }

    /// Returns the error that explains why this copy's candidate task has ended, or was never started.
    fn retirement_error(&self) -> Error {
        match &*self.inner.role.borrow() {
            Role::Retired(Error::Replica(ReplicaError::Closed)) | Role::Standby | Role::Primary(_) => Error::Closed,
            Role::Retired(reason) => reason.clone(),
        }
    }
}

impl fmt::Debug for Database {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut fields = f.debug_struct("Database");
        fields.field("path", &self.inner.file.path()).field("is_primary", &self.is_primary());
        fields.field("status", &self.status()).finish()
    }
}

impl Drop for Inner {
    fn drop(&mut self) {
        self.is_closing.store(true, Ordering::Relaxed);
    }
}
