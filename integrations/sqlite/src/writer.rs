//! The primary's connection: commits transactions to the `-wal` file, and collects their pages.
//!
//! Pages in the WAL hide those of the database file. The replica may therefore write acknowledged ones to
//! that file, exactly like a checkpoint of SQLite would. A new writer starts with an empty WAL.

use std::fs::{self, File};
use std::io::{self, BufReader};
use std::path::PathBuf;

use crate::error::Error;
use crate::file::DatabaseFile;
use crate::limits::{MAX_GROUP_PAGES, PAGE_BYTES, WAL_FRAMES};
use crate::record::Changes;
use crate::sandbox::Sandbox;
use crate::wal::WalCursor;

const READ_BUFFER_BYTES: usize = 64 << 10;

/// See the module. It has to be dropped unless all its changes were acknowledged.
pub(crate) struct Writer {
    sandbox: Sandbox,
    wal: PathBuf,
    cursor: WalCursor,
}

impl Writer {
    /// Discards the WAL of the previous writer, which must not exist any more.
    pub(crate) fn open(file: &DatabaseFile) -> Result<Self, Error> {
        let wal = file.path().with_extension("db-wal");
        match fs::remove_file(&wal) {
            Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(Error::of_file(&wal, error)),
            _ => {}
        }
        let sandbox = Sandbox::writer(file.path()).map_err(|error| Error::of_file(file.path(), error))?;
        Ok(Self { sandbox, wal, cursor: WalCursor::default() })
    }

    pub(crate) const fn sandbox(&mut self) -> &mut Sandbox {
        &mut self.sandbox
    }

    /// True if the WAL is large enough to be replaced.
    pub(crate) const fn is_full(&self) -> bool {
        self.cursor.frames() >= WAL_FRAMES
    }

    /// Returns the effect of the transactions since the last call.
    pub(crate) fn take_changes(&mut self) -> Result<Changes, Error> {
        let end = self.sandbox.committed_frames().map_err(|error| Error::of_file(&self.wal, error))?;
        File::open(&self.wal)
            .and_then(|wal| self.cursor.read(BufReader::with_capacity(READ_BUFFER_BYTES, wal), end))
            .map_err(|error| Error::of_file(&self.wal, error))?
            .ok_or(Error::TooLarge { limit_bytes: MAX_GROUP_PAGES * PAGE_BYTES })
    }
}

#[cfg(test)]
mod tests {
    use quipu_sdk::Offset;
    use rusqlite::Connection;
    use rusqlite::config::DbConfig;
    use tempfile::TempDir;

    use super::*;

    /// Inserts 8 MB, so that SQLite writes frames before the commit.
    const SPILL: &str = "WITH RECURSIVE n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n WHERE i < 80)
                         INSERT INTO t SELECT randomblob(100000) FROM n";

    struct Primary {
        file: DatabaseFile,
        writer: Writer,
        _directory: TempDir,
    }

    impl Primary {
        fn new() -> Self {
            let directory = tempfile::Builder::new().prefix("odd ?#%41").tempdir().unwrap();
            let file = DatabaseFile::create(directory.path()).unwrap();
            let mut primary = Self { writer: Writer::open(&file).unwrap(), file, _directory: directory };
            primary.run("CREATE TABLE t (x UNIQUE)").unwrap();
            primary.acknowledge();
            primary
        }

        fn run(&mut self, sql: &str) -> rusqlite::Result<()> {
            self.writer.sandbox().transaction(|connection| connection.execute_batch(sql)).unwrap()
        }

        fn acknowledge(&mut self) {
            let records: Vec<_> = self.writer.take_changes().unwrap().into_records().collect();
            self.file.write(&records, Offset::ZERO).unwrap();
            assert_eq!(self.read("PRAGMA integrity_check"), "ok");
        }

        fn read(&self, sql: &str) -> String {
            let look = |connection: &Connection| connection.query_row(sql, [], |row| row.get(0));
            self.file.read(&self.file.hold().unwrap().0, look).unwrap().unwrap()
        }

        fn rows(&self) -> String {
            self.read("SELECT coalesce(group_concat(x), '') FROM t")
        }
    }

    #[test]
    fn unacknowledged_commit_reaches_neither_the_file_nor_the_next_writer() {
        let mut primary = Primary::new();
        let before = fs::read(primary.file.path()).unwrap();
        primary.run(SPILL).unwrap();
        primary.writer.take_changes().unwrap();
        assert_eq!(primary.rows(), "");
        primary.writer.sandbox().connection().set_db_config(DbConfig::SQLITE_DBCONFIG_NO_CKPT_ON_CLOSE, false).unwrap();
        drop(primary.writer);
        assert!(fs::read(primary.file.path()).unwrap() == before);

        primary.writer = Writer::open(&primary.file).unwrap();
        primary.run("INSERT INTO t VALUES (1)").unwrap();
        primary.acknowledge();
        assert_eq!(primary.rows(), "1");
    }

    #[test]
    fn statements_that_would_break_replication_are_refused() {
        let mut primary = Primary::new();
        for sql in [
            "COMMIT",
            "ROLLBACK",
            "BEGIN",
            "VACUUM",
            "ATTACH ':memory:' AS other",
            "ATTACH ':mem' || 'ory:' AS other",
            "PRAGMA journal_mode = DELETE",
            "PRAGMA main.WAL_CHECKPOINT",
            "PRAGMA wal_autocheckpoint = 1",
            "PRAGMA writable_schema = ON",
            "CREATE TEMP TABLE u (x)",
            "CREATE TABLE temp.u (x)",
            "CREATE TEMP VIEW u AS SELECT 1",
            "CREATE TEMP TRIGGER u AFTER INSERT ON t BEGIN SELECT 1; END",
        ] {
            assert!(primary.run(&format!("INSERT INTO t VALUES (1); {sql}")).is_err(), "{sql}");
        }
        assert_eq!(primary.writer.take_changes().unwrap(), Changes::default());
    }

    #[test]
    fn failed_transactions_leave_the_others_of_their_group_intact() {
        let mut primary = Primary::new();
        primary
            .run("INSERT INTO t VALUES (1); CREATE TABLE u (x REFERENCES t (x) DEFERRABLE INITIALLY DEFERRED)")
            .unwrap();
        primary.run("INSERT INTO t VALUES (2); INSERT INTO u VALUES (99)").unwrap_err();
        primary.run(&format!("{SPILL}; SELECT unknown")).unwrap_err();
        let panics = |connection: &Connection| -> rusqlite::Result<()> {
            connection.execute_batch("INSERT INTO t VALUES (3)")?;
            panic!("a closure panics");
        };
        primary.writer.sandbox().transaction(panics).unwrap_err();
        let ignores_a_rollback = |connection: &Connection| {
            connection.execute_batch("INSERT OR ROLLBACK INTO t VALUES (1)").unwrap_err();
            connection.execute_batch("INSERT INTO t VALUES (4)").unwrap_err();
            connection.execute_batch("VACUUM").unwrap_err();
            connection.execute_batch("SAVEPOINT s; INSERT INTO t VALUES (5)")
        };
        primary.writer.sandbox().transaction(ignores_a_rollback).unwrap().unwrap_err();
        primary.run(&format!("SAVEPOINT s; {SPILL}; ROLLBACK TO s; INSERT INTO t VALUES (6)")).unwrap();
        primary.run(&format!("{SPILL}; SELECT unknown")).unwrap_err();
        primary.acknowledge();
        assert_eq!(primary.rows(), "1,6");
    }

    #[test]
    fn migration_rebuilds_a_parent_without_cascades_and_checks_the_keys() {
        let mut primary = Primary::new();
        primary.run("CREATE TABLE u (x REFERENCES t (x) ON DELETE CASCADE); INSERT INTO t VALUES (1), (2)").unwrap();
        primary.run("INSERT INTO u VALUES (1), (2)").unwrap();
        let mut migrate = |filter: &str| {
            let recipe = format!(
                "CREATE TABLE n (x UNIQUE, y); INSERT INTO n SELECT x, 0 FROM t {filter}; DROP TABLE t; ALTER TABLE n RENAME TO t"
            );
            primary.writer.sandbox().migration(|connection| connection.execute_batch(&recipe)).unwrap()
        };
        let error = migrate("WHERE x = 1").unwrap_err().to_string();
        assert!(error.contains("a row of u refers to a missing row of t"), "{error}");
        migrate("").unwrap();
        primary.run("DELETE FROM t WHERE x = 1").unwrap();
        primary.acknowledge();
        assert_eq!(primary.read("SELECT group_concat(x) FROM u"), "2");
    }

    #[test]
    fn import_accepts_any_page_size_and_journal_and_replaces_no_table() {
        for pragmas in ["PRAGMA page_size = 1024", "PRAGMA page_size = 8192; PRAGMA journal_mode = WAL"] {
            let directory = tempfile::tempdir().unwrap();
            let path = directory.path().join("source");
            let source = Connection::open(&path).unwrap();
            source
                .execute_batch(&format!(
                    "{pragmas}; CREATE TABLE t (x); INSERT INTO t VALUES (7); PRAGMA user_version = 3"
                ))
                .unwrap();
            let copy = crate::import::open(&path, &directory.path().join("scratch")).unwrap();
            let mut primary = Primary::new();
            assert!(!primary.writer.sandbox().import(&copy).unwrap());
            primary.run("DROP TABLE t").unwrap();
            assert!(primary.writer.sandbox().import(&copy).unwrap());
            primary.acknowledge();
            primary.writer = Writer::open(&primary.file).unwrap();
            primary.run("INSERT INTO t SELECT user_version FROM pragma_user_version").unwrap();
            primary.acknowledge();
            assert_eq!(primary.rows(), "7,3", "{pragmas}");
        }
    }

    #[test]
    fn schema_changes_and_virtual_tables_are_replicated() {
        let mut primary = Primary::new();
        for sql in [
            "CREATE VIRTUAL TABLE texts USING fts5(body); INSERT INTO texts VALUES ('knotted cords')",
            "CREATE VIRTUAL TABLE boxes USING rtree(id, low, high); INSERT INTO boxes VALUES (1, 2, 3)",
            "ALTER TABLE t ADD y; ALTER TABLE t RENAME y TO z; ALTER TABLE t DROP z; ALTER TABLE t RENAME TO u",
            "PRAGMA user_version = 7; ANALYZE; DROP TABLE u",
        ] {
            primary.run(sql).unwrap();
            primary.acknowledge();
        }
        assert_eq!(
            primary.read("SELECT body || user_version FROM texts('cords'), pragma_user_version"),
            "knotted cords7"
        );
    }
}
