//! Replicated SQLite with damaged files, statements that do not end, and a log that has gone back.

use std::fs::{self, File};
use std::os::unix::fs::{FileExt as _, MetadataExt as _};
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use futures_util::future::join;
use quipu_sdk::{BoxError, Consistency, LogConfig, StateProblem, Writers, system};
use quipu_sqlite::rusqlite::functions::FunctionFlags;
use quipu_sqlite::rusqlite::{self, Connection};
use quipu_sqlite::{Config, ConnectionHook, Database, Error, LocalCopy};
use quipu_tests::{Cluster, Command, eventually, within};
use tokio::sync::oneshot;

use crate::sqlite::{LOG, config, content, execute, number, open, primary};

const ENDLESS: &str = "WITH RECURSIVE n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n) SELECT count(*) FROM n";
const ROWS: usize = 300;

#[tokio::test(flavor = "multi_thread")]
async fn flipped_bits_reach_no_answer_no_commit_and_no_checkpoint() -> Result<(), BoxError> {
    survives_flips(30).await
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "long: minutes"]
async fn thousand_flipped_bits_reach_no_answer_no_commit_and_no_checkpoint() -> Result<(), BoxError> {
    survives_flips(1_000).await
}

/// Flips bits in the files of the first of two copies. After each, that copy reads, writes, exports, restarts or changes
/// its role. All results are compared with a list of the rows.
async fn survives_flips(flips: usize) -> Result<(), BoxError> {
    let cluster = Cluster::start(1).await;
    let log = LogConfig::default().writers(Writers::Exclusive).trim_to_checkpoint(true).cursor_commit_interval_ms(1);
    cluster.create_with(LOG, log).await;
    let random = system::environment().random;
    let mut victim = primary(&cluster, "victim").await;
    let sound = open(&cluster, "sound", |_| {}).await;
    let mut rows: Vec<String> = (0..ROWS).map(|row| format!("EUR {row:0100}")).collect();
    let inserted = rows.clone();
    let insert = move |sql: &Connection| {
        inserted.iter().try_for_each(|x| sql.execute("INSERT INTO t VALUES (?)", [x]).map(drop))
    };
    within(victim.transaction(insert)).await?;

    let directory = cluster.directory().join("victim");
    for flip in 0..flips {
        let file = if random.below(10) == 0 { "quipu-cache.label" } else { "quipu-cache.db" };
        flip_a_bit(&directory.join(file), random.next())?;
        match random.below(5) {
            0 => {
                within(victim.close()).await;
                drop(victim);
                victim = open(&cluster, "victim", |_| {}).await;
            }
            1 => {
                let path = cluster.directory().join("export");
                if tolerate_damage(within(victim.export(&path)).await)?.is_some() {
                    assert_eq!(rows_of(&Connection::open(&path)?)?, rows, "an export after flip {flip}");
                    fs::remove_file(path)?;
                }
            }
            _ => {
                // The new value stems from the stored one, so that damage would be committed.
                let writer = if random.below(3) == 0 { &sound } else { &victim };
                let row = usize::try_from(random.below(ROWS as u64))?;
                let rotate = "UPDATE t SET x = substr(x, 2) || substr(x, 1, 1) WHERE rowid = ?";
                if tolerate_damage(within(writer.become_primary()).await)?.is_none() {
                    continue;
                }
                let written = within(writer.transaction(move |sql| sql.execute(rotate, [row as i64 + 1]))).await;
                if tolerate_damage(written)?.is_some() {
                    let first = rows[row].remove(0);
                    rows[row].push(first);
                }
            }
        }
        if flip % 25 == 10 && within(victim.checkpoint()).await.is_ok() {
            let new = open(&cluster, &format!("new-{flip}"), |config| config.is_candidate = false).await;
            assert_eq!(within(new.read(rows_of)).await?, rows, "a checkpoint after flip {flip}");
            within(new.close()).await;
        }
        if let Some(answer) = tolerate_damage(within(victim.read(rows_of)).await)? {
            assert_eq!(answer, rows, "an answer after flip {flip}");
        }
    }
    assert_eq!(within(sound.read(rows_of)).await?, rows);
    let read = async || victim.read(rows_of).await.map_err(|error| error.to_string());
    assert_eq!(eventually("the damaged copy has rebuilt itself", read).await, rows);
    Ok(())
}

fn flip_a_bit(path: &Path, choice: u64) -> std::io::Result<()> {
    let file = File::options().read(true).write(true).open(path)?;
    // A file is empty for a moment during its rebuild.
    let Some(position) = (choice / 8).checked_rem(file.metadata()?.len()) else { return Ok(()) };
    let mut byte = [0];
    file.read_at(&mut byte, position)?;
    file.write_all_at(&[byte[0] ^ (1 << (choice % 8))], position)
}

/// Returns `None` for the errors of a call that has met damage, or the resignation that follows it.
fn tolerate_damage<T>(outcome: Result<T, Error>) -> Result<Option<T>, Error> {
    match outcome {
        Err(Error::Damaged(_) | Error::NotPrimary | Error::NotElected(_)) => Ok(None),
        outcome => outcome.map(Some),
    }
}

fn rows_of(sql: &Connection) -> rusqlite::Result<Vec<String>> {
    sql.prepare("SELECT x FROM t ORDER BY rowid")?.query_map([], |row| row.get(0))?.collect()
}

#[tokio::test(flavor = "multi_thread")]
async fn restart_keeps_an_intact_file() -> Result<(), BoxError> {
    let cluster = Cluster::start(1).await;
    let database = primary(&cluster, "copy").await;
    execute(&database, "INSERT INTO t VALUES (7)").await?;
    within(database.checkpoint()).await?;
    within(database.close()).await;
    drop(database);
    // While it is open, no other file gets its number.
    let path = cluster.directory().join("copy/quipu-cache.db");
    let before = File::open(&path)?;
    let modified = before.metadata()?.modified()?;

    let database = open(&cluster, "copy", |_| {}).await;
    assert_eq!(number(&database, "SELECT x FROM t").await, 7);
    let after = fs::metadata(&path)?;
    assert_eq!((after.ino(), after.modified()?), (before.metadata()?.ino(), modified));
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn copy_that_is_ahead_of_its_log_or_of_another_history_is_never_erased() -> Result<(), BoxError> {
    let cluster = Cluster::start(1).await;
    let (node, directory) = (cluster.node(1), cluster.directory().join("copy"));
    within(primary(&cluster, "copy").await.close()).await;
    let last_night = cluster.directory().join("last-night");
    node.terminates().await;
    Command::program("cp", [Path::new("-a"), node.data_directory(), &last_night]).succeeds().await;
    node.start().serves().await;
    let database = open(&cluster, "copy", |_| {}).await;
    within(database.primary()).await?;
    execute(&database, "INSERT INTO t VALUES (7)").await?;
    let running = open(&cluster, "running", |config| config.is_candidate = false).await;
    assert_eq!(number(&running, "SELECT x FROM t").await, 7);
    within(database.close()).await;
    drop(database);
    node.kill();
    fs::remove_dir_all(node.data_directory())?;
    fs::rename(last_night, node.data_directory())?;
    node.start().serves().await;

    let stopped = within(running.read(|_| Ok(()))).await.expect_err("is ahead of its log");
    assert!(matches!(running.status().problem, Some((StateProblem::Stopped, _))), "{stopped}");

    let before = LocalCopy::inspect(&directory)?.expect("a database");
    let is_refused = async || {
        let refusal = within(Database::open(config(&cluster.bootstrap(), &directory), system::environment())).await;
        assert!(matches!(refusal, Err(Error::OtherDatabase { .. })), "{refusal:?}");
        assert_eq!(LocalCopy::inspect(&directory).expect("is read").as_ref(), Some(&before));
    };
    is_refused().await;

    // The log gets other records, beyond the offset of the copy.
    let other = open(&cluster, "other", |_| {}).await;
    within(other.primary()).await?;
    for _ in 0..5 {
        execute(&other, "INSERT INTO t VALUES (1)").await?;
    }
    is_refused().await;
    assert!(before.is_intact);
    let only_row_in =
        |path: &Path| Connection::open(path)?.query_one("SELECT x FROM t", [], |row| row.get::<_, i64>(0));
    assert_eq!(only_row_in(&before.path)?, 7);

    // After a trim, nothing shows that the copy has another history.
    let checkpoint = within(other.checkpoint()).await?;
    eventually("the log is trimmed", async || {
        let range = cluster.client().offsets(&before.log, Consistency::Linearizable).await;
        let start = range.map_err(|error| error.to_string())?.start();
        if start == checkpoint.offset { Ok(()) } else { Err(format!("it starts at {start}")) }
    })
    .await;
    let replaced = open(&cluster, "copy", |_| {}).await;
    assert_eq!(number(&replaced, "SELECT count(*) FROM t").await, 5);
    assert_eq!(only_row_in(&directory.join("quipu-cache.outdated.db"))?, 7);
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn endless_statement_ends_with_its_time_limit_its_caller_or_its_database() -> Result<(), BoxError> {
    let cluster = Cluster::start(1).await;
    let endless = |began: oneshot::Sender<()>| {
        move |sql: &Connection| {
            let _ = began.send(());
            sql.query_one(ENDLESS, [], |row| row.get::<_, i64>(0))
        }
    };
    let patient = open(&cluster, "patient", |config| config.time_limit = Duration::from_secs(3_600)).await;
    within(patient.primary()).await?;
    let (began, has_begun) = oneshot::channel();
    tokio::select! {
        outcome = patient.read(endless(began)) => panic!("{outcome:?}"),
        _ = has_begun => {}
    }
    execute(&patient, "CREATE TABLE t (x)").await?;

    let (began, has_begun) = oneshot::channel();
    let close = async {
        has_begun.await.expect("the statement begins");
        patient.close().await;
    };
    within(join(patient.transaction(endless(began)), close)).await.0.expect_err("is interrupted");

    let hasty = open(&cluster, "hasty", |config| config.time_limit = Duration::from_millis(500)).await;
    within(hasty.primary()).await?;
    let outcome = within(hasty.transaction(endless(oneshot::channel().0))).await;
    assert!(matches!(outcome, Err(Error::TimeLimit { .. })), "{outcome:?}");
    let short_statements = |sql: &Connection| -> rusqlite::Result<()> {
        loop {
            sql.execute("INSERT INTO t VALUES (1)", [])?;
        }
    };
    let outcome = within(hasty.transaction(short_statements)).await;
    assert!(matches!(outcome, Err(Error::TimeLimit { .. })), "{outcome:?}");
    assert_eq!(number(&hasty, "SELECT count(*) FROM t").await, 0);
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn primary_whose_closure_does_not_return_is_replaced() -> Result<(), BoxError> {
    let cluster = Cluster::start(1).await;
    let stuck = open(&cluster, "stuck", |config| config.time_limit = Duration::from_millis(500)).await;
    within(stuck.primary()).await?;
    let standby = open(&cluster, "standby", |_| {}).await;
    let (end, is_ended) = std::sync::mpsc::channel::<()>();
    let takeover = async {
        standby.primary().await?;
        execute(&standby, "CREATE TABLE t (x)").await?;
        assert!(!stuck.is_primary());
        is_ready(&stuck, false).await;
        let refusal = stuck.become_primary().await;
        assert!(matches!(refusal, Err(Error::NotElected(_))) && standby.is_primary(), "{refusal:?}");
        drop(end);
        Ok::<_, Error>(())
    };
    let (outcome, taken_over) = within(join(stuck.transaction(move |_| Ok(is_ended.recv())), takeover)).await;
    assert!(outcome.is_err_and(|error| error.has_no_side_effects()));
    Ok(taken_over?)
}

async fn is_ready(database: &Database, expected: bool) {
    eventually(&format!("the readiness of a copy is {expected}"), async || {
        let reason = database.status().why_not_ready();
        if reason.is_none() == expected { Ok(()) } else { Err(format!("{reason:?}")) }
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn copy_whose_hook_fails_is_not_ready_until_that_works_again() -> Result<(), BoxError> {
    let cluster = Cluster::start(1).await;
    let fails = Arc::new(AtomicBool::new(true));
    let hook_fails = Arc::clone(&fails);
    let hook = ConnectionHook::new(move |_| {
        if hook_fails.load(Ordering::SeqCst) { Err(rusqlite::Error::InvalidQuery) } else { Ok(()) }
    });
    let database = open(&cluster, "copy", |config| config.on_connect = Some(hook)).await;
    within(database.primary()).await?;
    let failure = execute(&database, "CREATE TABLE t (x)").await;
    assert!(matches!(failure, Err(Error::Connect(_))), "{failure:?}");
    is_ready(&database, false).await;

    fails.store(false, Ordering::SeqCst);
    is_ready(&database, true).await;
    within(database.primary()).await?;
    Ok(execute(&database, "CREATE TABLE t (x)").await?)
}

#[tokio::test(flavor = "multi_thread")]
async fn copy_becomes_the_primary_on_request_and_resigns() -> Result<(), BoxError> {
    let cluster = Cluster::start(1).await;
    let old = primary(&cluster, "old").await;
    let new = open(&cluster, "new", |_| {}).await;
    within(new.become_primary()).await?;
    within(new.migrate(|sql| sql.execute_batch("ALTER TABLE t ADD y"))).await?;
    assert!(!old.is_primary(), "its successor has committed");

    within(new.resign()).await?;
    assert!(!new.is_primary());
    within(old.primary()).await?;
    Ok(execute(&old, "INSERT INTO t VALUES (1, 2)").await?)
}

#[tokio::test(flavor = "multi_thread")]
async fn hook_prepares_every_connection_and_a_refusal_names_it() -> Result<(), BoxError> {
    let cluster = Cluster::start(1).await;
    let hook = ConnectionHook::new(|connection| {
        connection
            .create_scalar_function("twice", 1, FunctionFlags::SQLITE_DETERMINISTIC, |call| Ok(2 * call.get::<i64>(0)?))
    });
    let database = open(&cluster, "copy", |config: &mut Config| config.on_connect = Some(hook.clone())).await;
    within(database.primary()).await?;
    execute(&database, "CREATE TABLE t (x); CREATE INDEX doubled ON t (twice(x)); CREATE TABLE pad (bytes)").await?;
    for _ in 0..3 {
        execute(&database, "INSERT INTO pad VALUES (zeroblob(9000000)); INSERT INTO t VALUES (twice(1))").await?;
    }
    assert_eq!(number(&database, "SELECT twice(sum(x)) FROM t").await, 12);
    let refusal = execute(&database, "PRAGMA foreign_keys = OFF").await.expect_err("is refused");
    assert!(refusal.to_string().contains("Config::on_connect"), "{refusal}");

    execute(&database, "DROP TABLE pad").await?;
    let export = cluster.directory().join("export");
    within(database.export(&export)).await?;
    let log = "imported".parse()?;
    let configure = |config: &mut Config| {
        config.log = log;
        config.on_connect = Some(hook);
    };
    let imported = open(&cluster, "imported", configure).await;
    within(imported.primary()).await?;
    Ok(within(imported.import(export)).await?)
}

#[tokio::test(flavor = "multi_thread")]
async fn deleted_rows_leave_no_trace_and_a_vacuum_shrinks_every_copy() -> Result<(), BoxError> {
    let cluster = Cluster::start(1).await;
    let database = primary(&cluster, "primary").await;
    let standby = open(&cluster, "standby", |_| {}).await;
    let insert = "WITH RECURSIVE n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n WHERE i < 2000)
                  INSERT INTO t SELECT 'secret name ' || i FROM n";
    execute(&database, insert).await?;
    execute(&database, "DELETE FROM t WHERE rowid > 0").await?;
    let before = content(&cluster, &standby).await;
    assert!(!before.windows(11).any(|bytes| bytes == b"secret name"));

    within(database.vacuum()).await?;
    assert!(content(&cluster, &standby).await.len() < before.len() / 2);
    Ok(execute(&database, "INSERT INTO t VALUES (1)").await?)
}
