//! Connections on which the user's SQL can neither break replication nor run for ever.
//!
//! An authorizer [refuses](crate::refusals) statements that end the transaction, open other files, or keep state in the
//! connection. A commit hook covers the remaining case: `OR ROLLBACK` ends the transaction, and SQLite would commit each
//! later statement by itself. A progress handler interrupts the statements of a [`Call`] that has to end.

use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;

use parking_lot::Mutex;
use rusqlite::backup::{Backup, StepResult};
use rusqlite::config::DbConfig;
use rusqlite::hooks::{AuthContext, Authorization};
use rusqlite::{Connection, OptionalExtension as _, ffi};

use crate::call::{Call, RunningCall};
use crate::config::ConnectionHook;
use crate::error::{Error, Failure};
use crate::overlay::Overlay;
use crate::pages::Pages;
use crate::record::Changes;
use crate::vfs::Access;
use crate::{refusals, vfs};

/// Number of SQLite's instructions between two checks of whether the call has to be interrupted.
const INSTRUCTIONS_PER_CHECK: i32 = 1_000;

/// Settings that a closure can change without SQL. They are reset after each closure, to the values that they had when
/// the connection was opened.
const SWITCHES: [DbConfig; 11] = [
    DbConfig::SQLITE_DBCONFIG_DEFENSIVE,
    DbConfig::SQLITE_DBCONFIG_DQS_DDL,
    DbConfig::SQLITE_DBCONFIG_DQS_DML,
    DbConfig::SQLITE_DBCONFIG_ENABLE_FKEY,
    DbConfig::SQLITE_DBCONFIG_ENABLE_TRIGGER,
    DbConfig::SQLITE_DBCONFIG_ENABLE_VIEW,
    DbConfig::SQLITE_DBCONFIG_LEGACY_ALTER_TABLE,
    DbConfig::SQLITE_DBCONFIG_RESET_DATABASE,
    DbConfig::SQLITE_DBCONFIG_REVERSE_SCANORDER,
    DbConfig::SQLITE_DBCONFIG_TRUSTED_SCHEMA,
    DbConfig::SQLITE_DBCONFIG_WRITABLE_SCHEMA,
];

/// A connection that restricts the user's statements.
pub(crate) struct Sandbox {
    connection: Connection,
    overlay: vfs::SharedOverlay,
    shared: Arc<Shared>,
    /// The value of each of [`SWITCHES`] when the connection was opened.
    switches: [bool; SWITCHES.len()],
}

/// State that the callbacks of a connection share with it.
#[derive(Default)]
struct Shared {
    /// True while this module runs its own statements, which the authorizer and the commit hook then allow. These
    /// statements bypass the statement cache, so that a closure cannot reuse them.
    is_trusted: AtomicBool,
    /// True if SQLite has rolled back since the present transaction began.
    was_rolled_back: AtomicBool,
    /// Reason for the last refused statement of the call.
    refusal: Mutex<Option<String>>,
    call: Mutex<Option<RunningCall>>,
}

impl Sandbox {
    /// Opens a read-only connection. It must be dropped when `pages` change, since SQLite treats the file as immutable.
    pub(crate) fn reader(pages: &Arc<Pages>, hook: Option<&ConnectionHook>) -> Result<Self, Error> {
        Self::open(pages, Access::Read, hook)
    }

    /// Opens a connection that writes to memory. It may be reused only if all its changes are then written to `pages`.
    pub(crate) fn writer(pages: &Arc<Pages>, hook: Option<&ConnectionHook>) -> Result<Self, Error> {
        Self::open(pages, Access::Write, hook)
    }

    fn open(pages: &Arc<Pages>, access: Access, hook: Option<&ConnectionHook>) -> Result<Self, Error> {
        let overlay = Arc::new(Mutex::new(Overlay::new(Arc::clone(pages))));
        let shared = Arc::new(Shared::default());
        let connect = || {
            let mut connection = vfs::connect(Arc::clone(&overlay), access)?;
            set_up(&mut connection, access, hook, &shared)?;
            let mut switches = [false; SWITCHES.len()];
            for (value, switch) in switches.iter_mut().zip(SWITCHES) {
                *value = connection.db_config(switch)?;
            }
            Ok((connection, switches))
        };
        let connected = connect();
        let failure = overlay.lock().failure();
        if let Some(failure) = failure {
            return Err(Error::from(failure));
        }
        let (connection, switches) = connected.map_err(|error: rusqlite::Error| Error::Connect(Arc::new(error)))?;
        Ok(Self { connection, overlay, shared, switches })
    }

    pub(crate) const fn connection(&self) -> &Connection {
        &self.connection
    }

    pub(crate) fn is_based_on(&self, pages: &Arc<Pages>) -> bool {
        self.overlay.lock().is_based_on(pages)
    }

    /// Fails if a read or a write of the connection's file has failed. Its results and changes must then be discarded.
    pub(crate) fn check(&self) -> Result<(), Error> {
        let failure: Option<Failure> = self.overlay.lock().failure();
        match failure {
            Some(failure) => Err(failure.into()),
            None => Ok(()),
        }
    }

    /// Runs `work` for `call`. Fails if a statement was interrupted. A transaction is then rolled back.
    pub(crate) fn run<T>(&mut self, call: &Call, work: impl FnOnce(&mut Self) -> T) -> Result<T, Error> {
        *self.shared.call.lock() = Some(call.begin()?);
        self.shared.refusal.lock().take();
        let output = work(self);
        let ended_call = self.shared.call.lock().take();
        for (switch, value) in SWITCHES.into_iter().zip(self.switches) {
            self.connection.set_db_config(switch, value).expect("SQLite has returned this setting before");
        }
        match ended_call.and_then(RunningCall::into_interruption) {
            Some(interruption) => Err(interruption),
            None => Ok(output),
        }
    }

    /// Replaces SQLite's "not authorized" by the statement that was refused, and the reason.
    pub(crate) fn explain(&self, error: rusqlite::Error) -> rusqlite::Error {
        let message = error.to_string();
        let reason = if message.contains("cannot VACUUM from within a transaction") {
            Some(refusals::VACUUM.to_owned())
        } else if message.contains("not authorized") || message.contains("authorization denied") {
            self.shared.refusal.lock().take()
        } else {
            None
        };
        reason.map_or(error, |reason| sqlite_error(ffi::SQLITE_AUTH, reason))
    }

    /// Runs `work` in a transaction. Commits to memory, unless it fails or panics.
    pub(crate) fn transaction<T, E: From<rusqlite::Error>>(
        &self,
        work: impl FnOnce(&Connection) -> Result<T, E>,
    ) -> thread::Result<Result<T, E>> {
        let outcome = catch_unwind(AssertUnwindSafe(|| {
            self.execute_trusted("BEGIN")?;
            self.shared.was_rolled_back.store(false, Ordering::Relaxed);
            let output = work(&self.connection)?;
            if self.shared.must_end() || self.shared.was_rolled_back.load(Ordering::Relaxed) {
                let message = "a statement has rolled the transaction back, and its error was ignored".to_owned();
                return Err(sqlite_error(ffi::SQLITE_ABORT, message).into());
            }
            self.execute_trusted("COMMIT")?;
            Ok(output)
        }));
        if !self.connection.is_autocommit() {
            // If this rollback fails, the transaction stays open. `take_changes` then fails the whole group.
            let _ = self.execute_trusted("ROLLBACK");
        }
        outcome
    }

    /// Runs a [`transaction`](Self::transaction) in which foreign keys have no actions, and are checked at the end. It has to
    /// be called in [`run`](Self::run), which turns them on again.
    pub(crate) fn migration<T>(
        &self,
        work: impl FnOnce(&Connection) -> rusqlite::Result<T>,
    ) -> thread::Result<rusqlite::Result<T>> {
        self.transaction(|connection| {
            connection.set_db_config(DbConfig::SQLITE_DBCONFIG_ENABLE_FKEY, false)?;
            let output = work(connection)?;
            let violation = connection.query_row("PRAGMA foreign_key_check", [], |row| {
                let table: String = row.get(0)?;
                let parent: String = row.get(2)?;
                Ok(format!("a row of {table} refers to a missing row of {parent}"))
            });
            match violation.optional()? {
                None => Ok(output),
                Some(message) => Err(sqlite_error(ffi::SQLITE_CONSTRAINT_FOREIGNKEY, message)),
            }
        })
    }

    /// Replaces a database without tables by `source`, in one transaction. Returns false if it has tables.
    pub(crate) fn import(&mut self, source: &Connection) -> rusqlite::Result<bool> {
        if self.connection.query_one("SELECT EXISTS (SELECT 1 FROM sqlite_schema)", [], |row| row.get(0))? {
            return Ok(false);
        }
        match Backup::new(source, &mut self.connection)?.step(-1)? {
            StepResult::Done => Ok(true),
            _ => Err(rusqlite::Error::SqliteFailure(ffi::Error::new(ffi::SQLITE_BUSY), None)),
        }
    }

    /// Rebuilds the database without its free pages, in one transaction.
    pub(crate) fn vacuum(&self) -> rusqlite::Result<()> {
        self.execute_trusted("VACUUM")
    }

    /// Returns the effect of the transactions since the last call. Fails inside a transaction.
    pub(crate) fn take_changes(&mut self) -> Result<Changes, Error> {
        self.check()?;
        // `BEGIN` fails if a transaction is still open.
        self.execute_trusted("BEGIN; ROLLBACK")?;
        let changes = self.overlay.lock().take_changes();
        changes.map_err(|error| sqlite_error(ffi::SQLITE_INTERNAL, error.to_string()).into())
    }

    /// Runs `statements` without the restrictions that apply to the user's SQL.
    fn execute_trusted(&self, statements: &str) -> rusqlite::Result<()> {
        self.shared.is_trusted.store(true, Ordering::Relaxed);
        let outcome = self.connection.execute_batch(statements);
        self.shared.is_trusted.store(false, Ordering::Relaxed);
        outcome
    }
}

/// Sets the defaults, and lets `hook` change them. Then applies the settings and callbacks that replication depends on,
/// so that the hook cannot override them.
fn set_up(
    connection: &mut Connection,
    access: Access,
    hook: Option<&ConnectionHook>,
    shared: &Arc<Shared>,
) -> rusqlite::Result<()> {
    connection.set_db_config(DbConfig::SQLITE_DBCONFIG_ENABLE_FKEY, true)?;
    if access == Access::Write {
        connection.execute_batch("PRAGMA journal_mode = MEMORY; PRAGMA secure_delete = ON")?;
    }
    if let Some(hook) = hook {
        // The hook runs on every copy, and so must not change the database. Returning true turns a commit into a
        // rollback.
        connection.commit_hook(Some(|| true))?;
        match catch_unwind(AssertUnwindSafe(|| hook.call(connection))) {
            Ok(prepared) => prepared?,
            Err(_) => return Err(sqlite_error(ffi::SQLITE_ABORT, "the hook has panicked".to_owned())),
        }
    }
    if access == Access::Write {
        // An exclusive connection keeps its cache, and does not count each change on the first page.
        connection
            .execute_batch("PRAGMA journal_mode = MEMORY; PRAGMA locking_mode = EXCLUSIVE; PRAGMA synchronous = OFF")?;
    }
    connection.set_db_config(DbConfig::SQLITE_DBCONFIG_DEFENSIVE, true)?;

    let [for_statements, for_commits, for_rollbacks, for_progress] = [shared; 4].map(Arc::clone);
    connection.authorizer(Some(move |context: AuthContext<'_>| for_statements.authorize(&context)))?;
    connection.commit_hook(Some(move || !for_commits.is_trusted.load(Ordering::Relaxed)))?;
    connection.rollback_hook(Some(move || for_rollbacks.was_rolled_back.store(true, Ordering::Relaxed)))?;
    connection.progress_handler(INSTRUCTIONS_PER_CHECK, Some(move || for_progress.must_end()))
}

impl Shared {
    fn must_end(&self) -> bool {
        self.call.lock().as_mut().is_some_and(RunningCall::must_end)
    }

    fn authorize(&self, context: &AuthContext<'_>) -> Authorization {
        if self.is_trusted.load(Ordering::Relaxed) {
            return Authorization::Allow;
        }
        // SQLite counts instructions for each statement, so that short ones never reach the progress handler.
        if self.must_end() {
            return Authorization::Deny;
        }
        let Some(reason) = refusals::reason_to_refuse(context) else { return Authorization::Allow };
        // Log the reason, because a closure with its own error type gets only SQLite's "not authorized".
        tracing::info!("{reason}");
        *self.refusal.lock() = Some(reason);
        Authorization::Deny
    }
}

fn sqlite_error(code: i32, message: String) -> rusqlite::Error {
    rusqlite::Error::SqliteFailure(ffi::Error::new(code), Some(message))
}

#[cfg(test)]
mod tests;
