//! Connections on which the user's SQL cannot break replication.
//!
//! An authorizer refuses statements that end the transaction, open other files, change the journal, or
//! keep state in the connection. A commit hook covers the remaining case: `OR ROLLBACK` ends the
//! transaction, and SQLite would commit each later statement by itself.

use std::os::unix::ffi::OsStrExt as _;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;

use rusqlite::backup::{Backup, StepResult};
use rusqlite::config::DbConfig;
use rusqlite::hooks::{AuthAction, AuthContext, Authorization};
use rusqlite::{Connection, OpenFlags, OptionalExtension as _, ffi};

/// Pragmas that only inspect, or whose effect belongs to the transaction.
const PRAGMAS: [&str; 14] = [
    "application_id",
    "defer_foreign_keys",
    "foreign_key_check",
    "foreign_key_list",
    "index_info",
    "index_list",
    "index_xinfo",
    "integrity_check",
    "optimize",
    "quick_check",
    "table_info",
    "table_list",
    "table_xinfo",
    "user_version",
];
/// Pragmas that are allowed without a value. SQLite's virtual tables use some of them.
const READABLE_PRAGMAS: [&str; 8] = [
    "compile_options",
    "data_version",
    "encoding",
    "foreign_keys",
    "freelist_count",
    "page_count",
    "page_size",
    "schema_version",
];
/// The file system without locks: only this process uses the files, and it has a lock of its own.
const VFS: &str = "unix-none";

/// A connection that restricts the user's statements.
pub(crate) struct Sandbox {
    connection: Connection,
    /// True during this module's own statements. They bypass the statement cache, where the user would find them.
    is_trusted: Arc<AtomicBool>,
    was_rolled_back: Arc<AtomicBool>,
}

impl Sandbox {
    /// Opens a connection that ignores the `-wal` file. It is invalid after any change of the database file.
    pub(crate) fn reader(path: &Path) -> rusqlite::Result<Self> {
        Self::restrict(open(path, "immutable=1", OpenFlags::SQLITE_OPEN_READ_ONLY)?)
    }

    /// Opens a connection that writes only the `-wal` file.
    pub(crate) fn writer(path: &Path) -> rusqlite::Result<Self> {
        let connection = open(path, "mode=rw", OpenFlags::SQLITE_OPEN_READ_WRITE)?;
        // An exclusive connection keeps the WAL's index in its own memory.
        connection.execute_batch(
            "PRAGMA locking_mode = EXCLUSIVE; PRAGMA synchronous = OFF; PRAGMA wal_autocheckpoint = 0;
             PRAGMA foreign_keys = ON",
        )?;
        Self::restrict(connection)
    }

    fn restrict(mut connection: Connection) -> rusqlite::Result<Self> {
        let [is_trusted, was_rolled_back] = [false; 2].map(|value| Arc::new(AtomicBool::new(value)));
        let (for_statements, for_commits) = (Arc::clone(&is_trusted), Arc::clone(&is_trusted));
        let rolled_back = Arc::clone(&was_rolled_back);
        connection.set_db_config(DbConfig::SQLITE_DBCONFIG_DEFENSIVE, true)?;
        connection.authorizer(Some(move |context: AuthContext<'_>| {
            let is_allowed = for_statements.load(Ordering::Relaxed) || is_harmless(&context);
            if is_allowed { Authorization::Allow } else { Authorization::Deny }
        }))?;
        connection.commit_hook(Some(move || !for_commits.load(Ordering::Relaxed)))?;
        connection.rollback_hook(Some(move || rolled_back.store(true, Ordering::Relaxed)))?;
        Ok(Self { connection, is_trusted, was_rolled_back })
    }

    pub(crate) const fn connection(&self) -> &Connection {
        &self.connection
    }

    /// Runs `work` in a transaction. Commits to the `-wal` file, unless it fails or panics.
    pub(crate) fn transaction<T, E: From<rusqlite::Error>>(
        &self,
        work: impl FnOnce(&Connection) -> Result<T, E>,
    ) -> thread::Result<Result<T, E>> {
        let outcome = catch_unwind(AssertUnwindSafe(|| {
            self.trusted(|connection| connection.execute_batch("BEGIN"))?;
            self.was_rolled_back.store(false, Ordering::Relaxed);
            let output = work(&self.connection)?;
            if self.was_rolled_back.load(Ordering::Relaxed) {
                let message = "a statement has rolled the transaction back, and its error was ignored".to_owned();
                return Err(rusqlite::Error::SqliteFailure(ffi::Error::new(ffi::SQLITE_ABORT), Some(message)).into());
            }
            self.trusted(|connection| connection.execute_batch("COMMIT"))?;
            Ok(output)
        }));
        if !self.connection.is_autocommit() {
            // After a failure the transaction stays open, and `committed_frames` fails the whole group.
            let _ = self.trusted(|connection| connection.execute_batch("ROLLBACK"));
        }
        outcome
    }

    /// Same as [`transaction`](Self::transaction), but foreign keys have no actions, and are checked at the end.
    pub(crate) fn migration<T>(
        &self,
        work: impl FnOnce(&Connection) -> rusqlite::Result<T>,
    ) -> thread::Result<rusqlite::Result<T>> {
        let enforce = |is_on| self.connection.set_db_config(DbConfig::SQLITE_DBCONFIG_ENABLE_FKEY, is_on);
        let outcome = self.transaction(|connection| {
            enforce(false)?;
            let output = work(connection)?;
            let violation = connection.query_row("PRAGMA foreign_key_check", [], |row| {
                let (table, parent): (String, String) = (row.get(0)?, row.get(2)?);
                Ok(format!("a row of {table} refers to a missing row of {parent}"))
            });
            match violation.optional()? {
                None => Ok(output),
                message => {
                    Err(rusqlite::Error::SqliteFailure(ffi::Error::new(ffi::SQLITE_CONSTRAINT_FOREIGNKEY), message))
                }
            }
        });
        enforce(true).expect("SQLite knows this setting");
        outcome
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

    /// Returns the number of committed frames in the `-wal` file. Fails inside a transaction.
    pub(crate) fn committed_frames(&self) -> rusqlite::Result<u32> {
        self.trusted(|connection| {
            connection.execute_batch("BEGIN; ROLLBACK")?;
            connection.query_row("PRAGMA wal_checkpoint(NOOP)", [], |row| row.get(1))
        })
    }

    fn trusted<T>(&self, statements: impl FnOnce(&Connection) -> T) -> T {
        self.is_trusted.store(true, Ordering::Relaxed);
        let output = statements(&self.connection);
        self.is_trusted.store(false, Ordering::Relaxed);
        output
    }
}

impl Drop for Sandbox {
    fn drop(&mut self) {
        // A closure may have changed this setting. The call fails only for an unknown one.
        let _ = self.connection.set_db_config(DbConfig::SQLITE_DBCONFIG_NO_CKPT_ON_CLOSE, true);
    }
}

fn open(path: &Path, parameter: &str, mode: OpenFlags) -> rusqlite::Result<Connection> {
    let path: String = path.as_os_str().as_bytes().iter().map(|byte| format!("%{byte:02x}")).collect();
    let flags = mode | OpenFlags::SQLITE_OPEN_URI | OpenFlags::SQLITE_OPEN_NO_MUTEX;
    let connection = Connection::open_with_flags_and_vfs(format!("file:{path}?{parameter}"), flags, VFS)?;
    connection.set_db_config(DbConfig::SQLITE_DBCONFIG_NO_CKPT_ON_CLOSE, true)?;
    Ok(connection)
}

fn is_harmless(context: &AuthContext<'_>) -> bool {
    match context.action {
        AuthAction::Transaction { .. }
        | AuthAction::Attach { .. }
        | AuthAction::Detach { .. }
        | AuthAction::Unknown { .. } => false,
        AuthAction::Pragma { pragma_name, pragma_value } => {
            let is_in = |names: &[&str]| names.iter().any(|name| name.eq_ignore_ascii_case(pragma_name));
            is_in(&PRAGMAS) || (pragma_value.is_none() && is_in(&READABLE_PRAGMAS))
        }
        // Every temporary object begins with an insert into the temporary schema.
        AuthAction::Insert { .. } => context.database_name != Some("temp"),
        _ => true,
    }
}
