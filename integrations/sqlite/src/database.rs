//! The handle of one copy of a database.

use std::io::{BufWriter, Write as _};
use std::ops::ControlFlow;
use std::panic::resume_unwind;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::{fs, thread};

use quipu_sdk::environment::Task;
use quipu_sdk::{
    Checkpoint, Client, Consistency, CreateLogError, Environment, LogConfig, LogError, LogName, Offset, ProducerConfig,
    Progress, Replica, ReplicaError, View, Writers,
};
use rusqlite::Connection;
use tokio::sync::{Mutex, mpsc, oneshot, watch};

use crate::config::Config;
use crate::error::Error;
use crate::file::{Content, DatabaseFile, private_file};
use crate::limits::QUEUED_TRANSACTIONS;
use crate::machine::Machine;
use crate::primary::{Candidate, Role, Transaction};
use crate::reads::Reads;
use crate::sandbox::Sandbox;
use crate::{blocking, import};

/// SQLite 3.51. Earlier versions take `wal_checkpoint(NOOP)` for a real checkpoint, which would write
/// unacknowledged pages to the database file.
const MIN_VERSION: i32 = 3_051_000;

/// One copy of a replicated SQLite database. Cheap to clone. It stops when the last clone is dropped.
///
/// All closures run on threads for blocking work. They must not wait for other calls of the database.
#[derive(Clone)]
pub struct Database {
    inner: Arc<Inner>,
}

struct Inner {
    environment: Environment,
    replica: Replica<Machine>,
    file: Arc<DatabaseFile>,
    reads: Arc<Reads>,
    queue: mpsc::Sender<Transaction>,
    role: watch::Receiver<Role>,
    candidate: Mutex<Option<Task>>,
}

impl Database {
    /// Starts a copy. It restores the newest checkpoint and catches up in the background, and then
    /// campaigns. `environment` is usually [`quipu_sdk::system::environment`].
    ///
    /// # Errors
    /// The directory is unchanged if the cluster does not answer, after [`Error::NoLog`], and after
    /// [`Error::OtherDatabase`].
    pub async fn open(config: Config, environment: Environment) -> Result<Self, Error> {
        check_library(rusqlite::version_number(), rusqlite::version())?;
        let Config { client, log, creates_log, directory, name, is_candidate, checkpoints, compression } = config;
        let client = Client::new(client, environment.clone()).map_err(ReplicaError::from)?;
        let name = name.unwrap_or_else(|| format!("sqlite-{:012x}", environment.random.next() >> 16));
        find_log(&client, &log, creates_log, &directory, &environment).await?;
        let reads = Arc::new(Reads::new(Arc::clone(&environment.clock)));
        let file = Arc::new(blocking::run(&environment, move || DatabaseFile::create(&directory)).await?);
        let replica = client
            .replica(&log, Machine::new(Arc::clone(&file)))
            .name(&name)
            .checkpoints(checkpoints)
            // Copies run no SQL to follow the log, so that they have nothing to disagree about.
            .compare_every(None)
            .producer(ProducerConfig { compression, ..ProducerConfig::default() })
            .start()
            .await?;
        let (queue, transactions) = mpsc::channel(QUEUED_TRANSACTIONS);
        let (roles, role) = watch::channel(if is_candidate { Role::Standby } else { Role::Retired(Error::NotPrimary) });
        let candidate = is_candidate.then(|| {
            let candidate = Candidate {
                environment: environment.clone(),
                name,
                replica: replica.clone(),
                file: Arc::clone(&file),
                reads: Arc::clone(&reads),
                queue: Arc::new(Mutex::new(transactions)),
                role: roles,
            };
            environment.tasks.spawn("sqlite-candidate", Box::pin(candidate.run()))
        });
        Ok(Self {
            inner: Arc::new(Inner { environment, replica, file, reads, queue, role, candidate: candidate.into() }),
        })
    }

    /// Waits until this copy is the primary. It may be deposed at any time afterwards.
    ///
    /// # Errors
    /// If it never will be: it is closed, has failed, or is no [candidate](Config::is_candidate).
    pub async fn primary(&self) -> Result<(), Error> {
        let mut role = self.inner.role.clone();
        let is_primary = role.wait_for(|role| !matches!(role, Role::Standby)).await.is_ok_and(|role| role.is_primary());
        if is_primary { Ok(()) } else { Err(self.retirement()) }
    }

    /// True if this copy was the primary a moment ago. Suits a load balancer's health check.
    pub fn is_primary(&self) -> bool {
        self.inner.role.borrow().is_primary()
    }

    /// Runs `work` in a transaction, and returns once that is on stable storage on a majority of the log's
    /// replicas. An error of `work` rolls it back. Transactions run one after the other, and those that wait
    /// share one record. If the future is dropped, the transaction may still commit.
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
        Ok(self.try_transaction(work).await??)
    }

    /// Same as [`transaction`](Self::transaction), for a closure with an error type of its own.
    pub async fn try_transaction<T: Send + 'static, E: From<rusqlite::Error> + Send + 'static>(
        &self,
        work: impl FnOnce(&Connection) -> Result<T, E> + Send + 'static,
    ) -> Result<Result<T, E>, Error> {
        self.commit(move |sandbox| sandbox.transaction(work)).await
    }

    /// Same as [`transaction`](Self::transaction), for changes of the schema. Foreign keys are checked only at the
    /// end, and their actions do not run. So `work` can [rebuild a table](https://sqlite.org/lang_altertable.html#otheralter)
    /// that others refer to: in a transaction, its `DROP TABLE` would cascade.
    pub async fn migrate<T: Send + 'static>(
        &self,
        work: impl FnOnce(&Connection) -> rusqlite::Result<T> + Send + 'static,
    ) -> Result<T, Error> {
        Ok(self.commit(move |sandbox| sandbox.migration(work)).await??)
    }

    /// Replaces an empty database by the ordinary SQLite file at `path`, in one transaction of up to 1 GiB.
    /// Runs on the primary, and does not change that file.
    ///
    /// # Errors
    /// [`Error::NotEmpty`] if the database has a table, and those of [`transaction`](Self::transaction).
    pub async fn import(&self, path: impl Into<PathBuf>) -> Result<(), Error> {
        let extension = format!("import-{:x}", self.inner.environment.random.next());
        let (path, scratch) = (path.into(), self.inner.file.path().with_extension(extension));
        let source = blocking::run(&self.inner.environment, move || import::open(&path, &scratch)).await?;
        if self.commit(move |sandbox| Ok(sandbox.import(&source))).await?? { Ok(()) } else { Err(Error::NotEmpty) }
    }

    /// Runs `work` on the primary's connection. Returns its output once its group is acknowledged.
    async fn commit<T: Send + 'static>(
        &self,
        work: impl FnOnce(&mut Sandbox) -> thread::Result<T> + Send + 'static,
    ) -> Result<T, Error> {
        let ((sender, mut output), (reply, outcome)) = (oneshot::channel(), oneshot::channel());
        let run = Box::new(move |sandbox: &mut Sandbox| drop(sender.send(work(sandbox))));
        self.inner.queue.send(Transaction { run, reply }).await.map_err(|_| self.retirement())?;
        match (outcome.await, output.try_recv()) {
            (Ok(Ok(())), Ok(output)) => Ok(output.unwrap_or_else(|panic| resume_unwind(panic))),
            (Ok(Err(error)), _) => Err(error),
            (Err(_), Ok(_)) => Err(Error::OutcomeUnknown),
            (_, Err(_)) => Err(self.retirement()),
        }
    }

    /// Runs `look` on a state with every transaction that has returned before this call, on any copy. Costs
    /// one round trip, which concurrent reads share.
    ///
    /// All statements of `look` see the same state. Reads run in parallel, but this copy applies no commit
    /// meanwhile: run long ones on a standby. That one takes part in no election until they end.
    pub async fn read<T: Send + 'static>(
        &self,
        look: impl FnOnce(&Connection) -> rusqlite::Result<T> + Send + 'static,
    ) -> Result<T, Error> {
        self.inner.replica.read(|_| ()).await?;
        self.read_local(look).await
    }

    /// Same as [`read`](Self::read), but sends no request. The state has only acknowledged transactions. It
    /// may lack recent ones, and is empty at first: see [`caught_up`](Self::caught_up).
    pub async fn read_local<T: Send + 'static>(
        &self,
        look: impl FnOnce(&Connection) -> rusqlite::Result<T> + Send + 'static,
    ) -> Result<T, Error> {
        let reads = Arc::clone(&self.inner.reads);
        self.with_file(move |file, content| {
            let _running = reads.begin();
            Ok(file.read(content, look)??)
        })
        .await
    }

    /// Writes the state that [`read`](Self::read) would see to a new, ordinary SQLite file, and syncs it.
    /// Commits continue meanwhile. The file has the mode 0600, and is removed after a failure.
    pub async fn export(&self, path: impl Into<PathBuf>) -> Result<(), Error> {
        self.inner.replica.read(|_| ()).await?;
        self.export_local(path).await
    }

    /// Same as [`export`](Self::export), for the state of [`read_local`](Self::read_local). Needs no cluster.
    pub async fn export_local(&self, path: impl Into<PathBuf>) -> Result<(), Error> {
        let path = path.into();
        let snapshot = self.with_file(|_, content| Ok(content.snapshot())).await?;
        blocking::run(&self.inner.environment, move || {
            let file = private_file().create_new(true).open(&path).map_err(|error| Error::of_file(&path, error))?;
            let mut output = BufWriter::new(&file);
            let written = snapshot.write_to(&mut output).and_then(|()| output.flush()).and_then(|()| file.sync_all());
            written.map_err(|error| {
                // An incomplete file would pass for an export. The first error is the one to report.
                let _ = fs::remove_file(&path);
                Error::of_file(&path, error)
            })
        })
        .await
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

    /// Stops this copy, for all clones. A primary resigns, so that a standby takes over at once. The
    /// directory stays locked until the last clone is dropped.
    pub async fn close(&self) {
        self.inner.replica.close().await;
        if let Some(candidate) = self.inner.candidate.lock().await.take() {
            candidate.join().await;
        }
    }

    /// Runs `job` while the file is unchanged, and at least as new as at the call.
    async fn with_file<T, J>(&self, mut job: J) -> Result<T, Error>
    where
        T: Send + 'static,
        J: FnOnce(&DatabaseFile, &Content) -> Result<T, Error> + Send + 'static,
    {
        loop {
            let needed: Offset = self.inner.replica.peek(View::next_offset).await?;
            let file = Arc::clone(&self.inner.file);
            let attempt = move || {
                let (content, next) = file.hold()?;
                // The file goes back for a while if the replica has to restore an older checkpoint.
                Ok(if next >= needed { ControlFlow::Break(job(&file, &content)?) } else { ControlFlow::Continue(job) })
            };
            match blocking::run(&self.inner.environment, attempt).await? {
                ControlFlow::Break(output) => return Ok(output),
                ControlFlow::Continue(unused) => job = unused,
            }
        }
    }

    /// Returns the reason why this copy has no candidate.
    fn retirement(&self) -> Error {
        match &*self.inner.role.borrow() {
            Role::Retired(Error::Replica(ReplicaError::Closed)) | Role::Standby | Role::Primary => Error::Closed,
            Role::Retired(reason) => reason.clone(),
        }
    }
}

/// Fails unless `log` can have the database that was last in `directory`.
async fn find_log(
    client: &Client,
    log: &LogName,
    creates: bool,
    directory: &Path,
    environment: &Environment,
) -> Result<(), Error> {
    let end = match client.offsets(log, Consistency::Linearizable).await {
        Ok(range) => Some(range.end()),
        Err(LogError::UnknownLog { .. }) => None,
        Err(error) => return Err(ReplicaError::from(error).into()),
    };
    if end.is_none_or(|end| end == Offset::ZERO) {
        let directory = directory.to_owned();
        if let Some(path) = blocking::run(environment, move || Ok(DatabaseFile::left_in(&directory))).await? {
            return Err(Error::OtherDatabase { path, log: log.clone() });
        }
    }
    match end {
        Some(_) => Ok(()),
        None if creates => {
            let config = LogConfig { writers: Writers::Exclusive, trim_to_checkpoint: true, ..LogConfig::default() };
            match client.create_log(log, config).await {
                Ok(_) | Err(CreateLogError::Exists { .. }) => Ok(()),
                Err(error) => Err(ReplicaError::Create(error.into()).into()),
            }
        }
        None => Err(Error::NoLog(log.clone())),
    }
}

const fn check_library(number: i32, version: &'static str) -> Result<(), Error> {
    if number < MIN_VERSION { Err(Error::OldLibrary { version }) } else { Ok(()) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn library_before_3_51_is_rejected() {
        let error = check_library(3_050_004, "3.50.4").unwrap_err().to_string();
        assert!(error.contains("3.50.4") && error.contains("3.51 or later"), "{error}");
        check_library(3_051_000, "3.51.0").unwrap();
    }
}
