use std::fs;
use std::time::Duration;

use quipu_sdk::{Offset, system};
use rusqlite::functions::FunctionFlags;
use tempfile::TempDir;

use super::*;
use crate::call::Caller;
use crate::file::DatabaseFile;
use crate::limits::PAGE_BYTES;

/// Inserts 8 MB, so that SQLite writes pages before the commit.
const SPILL: &str = "WITH RECURSIVE n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n WHERE i < 80)
                     INSERT INTO t SELECT randomblob(100000) FROM n";

/// Does not end.
const ENDLESS: &str = "WITH RECURSIVE n(i) AS (SELECT 1 UNION ALL SELECT i FROM n) SELECT count(*) FROM n";

struct Primary {
    file: DatabaseFile,
    writer: Sandbox,
    _directory: TempDir,
}

fn call(time_limit: Duration) -> (Call, Caller) {
    Call::new(&system::environment().clock, time_limit, &Arc::default())
}

impl Primary {
    fn new() -> Self {
        let directory = tempfile::Builder::new().prefix("odd ?#%41").tempdir().unwrap();
        let file = DatabaseFile::empty_in(directory.path());
        let writer = Sandbox::writer(&file.hold().unwrap().0.pages, None).unwrap();
        let mut primary = Self { file, writer, _directory: directory };
        primary.run("CREATE TABLE t (x UNIQUE)").unwrap();
        primary.acknowledge();
        primary
    }

    fn reconnect(&mut self, hook: Option<&ConnectionHook>) -> Result<(), Error> {
        self.writer = Sandbox::writer(&self.file.hold().unwrap().0.pages, hook)?;
        Ok(())
    }

    fn within_call<T>(&mut self, work: impl FnOnce(&mut Sandbox) -> T) -> T {
        let (call, _caller) = call(Duration::MAX);
        self.writer.run(&call, work).unwrap()
    }

    fn run(&mut self, sql: &str) -> rusqlite::Result<()> {
        self.within_call(|writer| {
            writer
                .transaction(|connection| connection.execute_batch(sql))
                .unwrap()
                .map_err(|error| writer.explain(error))
        })
    }

    fn acknowledge(&mut self) {
        let records: Vec<_> = self.writer.take_changes().unwrap().into_records().collect();
        self.file.write(&records, Offset::ZERO).unwrap();
        assert_eq!(self.read("PRAGMA integrity_check"), "ok");
    }

    fn read(&self, sql: &str) -> String {
        let reader = Sandbox::reader(&self.file.hold().unwrap().0.pages, None).unwrap();
        reader.connection().query_row(sql, [], |row| row.get(0)).unwrap()
    }

    fn rows(&self) -> String {
        self.read("SELECT coalesce(group_concat(x), '') FROM t")
    }

    fn content(&self) -> Vec<u8> {
        fs::read(self.file.path()).unwrap()
    }
}

#[test]
fn unacknowledged_commit_reaches_neither_the_file_nor_the_next_writer() {
    let mut primary = Primary::new();
    let before = primary.content();
    primary.run(SPILL).unwrap();
    assert_eq!(primary.rows(), "");

    primary.reconnect(None).unwrap();

    assert!(primary.content() == before);
    primary.run("INSERT INTO t VALUES (1)").unwrap();
    primary.acknowledge();
    assert_eq!(primary.rows(), "1");
}

#[test]
fn damaged_page_fails_a_group_also_if_its_closure_ignores_the_error() {
    let mut primary = Primary::new();
    primary.run("CREATE TABLE u (x); INSERT INTO t VALUES ('EUR 1000')").unwrap();
    primary.acknowledge();
    let mut content = primary.content();
    let at = content.windows(8).position(|bytes| bytes == b"EUR 1000").unwrap();
    content[at + 4] = b'9';
    fs::write(primary.file.path(), content).unwrap();
    primary.reconnect(None).unwrap();

    let ignores_the_error = |connection: &Connection| {
        let is_missing = connection.query_one("SELECT x FROM t NOT INDEXED", [], |_| Ok(())).is_err();
        connection.execute("INSERT INTO u VALUES (?)", [is_missing])
    };
    let _ = primary.within_call(|writer| writer.transaction(ignores_the_error));

    assert!(matches!(primary.writer.take_changes(), Err(Error::Damaged(_))));
    assert!(primary.file.damage().borrow().is_some());
}

#[test]
fn interrupted_transaction_is_rolled_back_even_if_it_ignores_the_error() {
    let mut primary = Primary::new();
    primary.run("INSERT INTO t VALUES (1)").unwrap();
    let ignores_the_error = |writer: &mut Sandbox, caller: Option<Caller>| {
        writer.transaction(|connection| -> rusqlite::Result<()> {
            connection.execute_batch("INSERT INTO t VALUES (2)")?;
            drop(caller);
            let _ = connection.execute_batch(ENDLESS);
            rusqlite::Result::Ok(())
        })
    };

    let (short, _caller) = call(Duration::from_millis(1));
    let timed_out = primary.writer.run(&short, |writer| ignores_the_error(writer, None));
    assert!(matches!(timed_out, Err(Error::TimeLimit { .. })));
    let (abandoned, caller) = call(Duration::MAX);
    assert!(primary.writer.run(&abandoned, |writer| ignores_the_error(writer, Some(caller))).is_err());
    assert!(primary.writer.run(&abandoned, |_| panic!("its caller has gone")).is_err());

    primary.acknowledge();
    assert_eq!(primary.rows(), "1");
}

#[test]
fn closure_changes_no_setting_for_the_next_one() {
    let mut primary = Primary::new();
    primary.run("CREATE TABLE u (x REFERENCES t (x))").unwrap();
    let turn_off = |connection: &Connection| connection.set_db_config(DbConfig::SQLITE_DBCONFIG_ENABLE_FKEY, false);
    primary.within_call(|writer| writer.transaction(turn_off)).unwrap().unwrap();
    primary.run("INSERT INTO u VALUES (99)").unwrap_err();
}

#[test]
fn hook_prepares_a_connection_and_can_neither_write_nor_change_the_journal() {
    let mut primary = Primary::new();
    let with_function = ConnectionHook::new(|connection| {
        connection.create_scalar_function("seven", 0, FunctionFlags::SQLITE_DETERMINISTIC, |_| Ok(7))?;
        connection.execute_batch("PRAGMA journal_mode = WAL; PRAGMA journal_mode = DELETE")
    });
    primary.reconnect(Some(&with_function)).unwrap();
    primary.run("INSERT INTO t VALUES (seven())").unwrap();
    primary.acknowledge();
    assert_eq!(primary.rows(), "7");

    let writes = ConnectionHook::new(|connection| connection.execute_batch("INSERT INTO t VALUES (8)"));
    assert!(matches!(primary.reconnect(Some(&writes)), Err(Error::Connect(_))));
}

#[test]
fn deleted_rows_leave_the_file_and_a_vacuum_shrinks_it() {
    let mut primary = Primary::new();
    primary.run(&format!("{SPILL}; INSERT INTO t VALUES ('erase me'), ('kept')")).unwrap();
    primary.acknowledge();
    primary.run("DELETE FROM t WHERE x IS NOT 'kept'").unwrap();
    primary.acknowledge();
    assert!(!primary.content().windows(8).any(|bytes| bytes == b"erase me"));

    primary.within_call(|writer| writer.vacuum()).unwrap();
    primary.run("INSERT INTO t VALUES ('later')").unwrap();
    primary.acknowledge();

    assert_eq!((primary.rows().as_str(), primary.content().len()), ("kept,later", 3 * PAGE_BYTES));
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
        let error = primary.run(&format!("INSERT INTO t VALUES (1); {sql}")).unwrap_err().to_string();
        assert!(error.contains("refused, since"), "{sql}: {error}");
    }
    assert!(primary.writer.take_changes().unwrap().pages.is_empty());
}

#[test]
fn failed_transactions_leave_the_others_of_their_group_intact() {
    let mut primary = Primary::new();
    primary.run("INSERT INTO t VALUES (1); CREATE TABLE u (x REFERENCES t (x) DEFERRABLE INITIALLY DEFERRED)").unwrap();
    primary.run("INSERT INTO t VALUES (2); INSERT INTO u VALUES (99)").unwrap_err();
    primary.run(&format!("{SPILL}; SELECT unknown")).unwrap_err();
    let panics = |connection: &Connection| -> rusqlite::Result<()> {
        connection.execute_batch("INSERT INTO t VALUES (3)")?;
        panic!("a closure panics");
    };
    primary.writer.transaction(panics).unwrap_err();
    let ignores_a_rollback = |connection: &Connection| {
        connection.execute_batch("INSERT OR ROLLBACK INTO t VALUES (1)").unwrap_err();
        connection.execute_batch("INSERT INTO t VALUES (4)").unwrap_err();
        connection.execute_batch("VACUUM").unwrap_err();
        connection.execute_batch("SAVEPOINT s; INSERT INTO t VALUES (5)")
    };
    primary.writer.transaction(ignores_a_rollback).unwrap().unwrap_err();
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
        primary.within_call(|writer| writer.migration(|connection| connection.execute_batch(&recipe))).unwrap()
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
            .execute_batch(&format!("{pragmas}; CREATE TABLE t (x); INSERT INTO t VALUES (7); PRAGMA user_version = 3"))
            .unwrap();
        let copy = crate::import::open(&path, &directory.path().join("scratch"), None).unwrap();
        let mut primary = Primary::new();
        assert!(!primary.writer.import(&copy).unwrap());
        primary.run("DROP TABLE t").unwrap();
        assert!(primary.writer.import(&copy).unwrap());
        primary.acknowledge();
        primary.reconnect(None).unwrap();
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
    assert_eq!(primary.read("SELECT body || user_version FROM texts('cords'), pragma_user_version"), "knotted cords7");
}
