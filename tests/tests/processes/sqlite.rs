//! Replicated SQLite, under kills and pauses of its processes, and kills of nodes.

use std::collections::BTreeSet;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;
use std::{env, fs};

use futures_util::FutureExt as _;
use futures_util::future::{join, join_all};
use futures_util::stream::{FuturesUnordered, StreamExt as _};
use quipu_sdk::{BoxError, CheckpointPolicy, Consistency, LogConfig, LogName, Offset, Writers, system};
use quipu_sqlite::rusqlite::{self, Connection};
use quipu_sqlite::{Config, Database, Error};
use quipu_tests::{Cluster, Program, eventually, within};
use tokio::io::{AsyncBufReadExt as _, BufReader};
use tokio::sync::oneshot;

#[path = "../../../integrations/sqlite/examples/ledger.rs"]
#[allow(dead_code, reason = "its main is not called")]
mod ledger;

/// The tests that become a [`Shell`] and the example `ledger` in a [`Program`].
const SHELL: &str = "sqlite::acknowledged_transactions_survive_kills_of_primaries_and_of_the_leader";
const LEDGER: &str = "sqlite::ledger_example_continues_after_a_kill_of_its_primary";
/// Variables with their arguments.
const DIRECTORY: &str = "SQLITE_DIRECTORY";
const SESSION_MS: &str = "SQLITE_SESSION_MS";
const SECONDS: &str = "SQLITE_SECONDS";

pub(crate) const LOG: &str = "database";
/// A session that a busy machine may lose at any time. The tests allow for that.
const SHORT_SESSION_MS: u64 = 500;
/// A session that outlasts every wait of a test.
const LONG_SESSION_MS: u64 = 300_000;
const KILLS: usize = 6;
/// Number of transactions that the primary gets before a kill.
const WRITES: usize = 120;
/// Prefixes of a shell's replies.
const REPLY: &[&str] = &["ok: ", "failed: ", "unknown: "];
/// Inserts 6 MB that cannot be compressed: 12 records, and more than SQLite's cache.
const HUGE: &str = "WITH RECURSIVE n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n WHERE i < 60)
                    INSERT INTO t SELECT randomblob(100000) FROM n";

#[tokio::test(flavor = "multi_thread")]
async fn acknowledged_transactions_survive_kills_of_primaries_and_of_the_leader() -> Result<(), BoxError> {
    if Program::is_this_process() {
        return Shell::serve().await;
    }
    let cluster = Cluster::start(3).await;
    let observer = open(&cluster, "observer", |config| config.is_candidate = false).await;
    let start = |number: usize| Shell::start(&cluster, &format!("shell-{number}"), SHORT_SESSION_MS);
    let (mut running, mut ended) = (Vec::from([0, 1, 2].map(start)), Vec::new());
    for kill in 0..KILLS {
        let index = primary_of(&mut running).await;
        let primary = &mut running[index];
        let earlier = primary.requests;
        for key in kill * WRITES..(kill + 1) * WRITES {
            // Every tenth transaction needs several records.
            let padding = if key % 10 == 9 { 700_000 } else { 1 };
            let statements =
                format!("INSERT INTO t VALUES ({key}); REPLACE INTO pad VALUES (0, randomblob({padding}))");
            primary.send(&format!("{statements}; INSERT INTO t VALUES ({key}) -- {key}")).await;
        }
        let replies = usize::try_from(system::environment().random.below(WRITES as u64 / 2))?;
        primary.program.prints(earlier + 1 + replies, REPLY).await;
        if kill % 2 == 1 {
            cluster.leader_of(LOG).await.kill();
        }
        if kill == 3 {
            // This primary outlives the leader.
            primary.program.prints(primary.requests, REPLY).await;
        }
        primary.program.kill().await;
        // The new process finds the files of the killed one.
        ended.push(std::mem::replace(primary, start(index)));
        cluster.start_all().await;
    }
    primary_of(&mut running).await;

    let keys = |prefix| -> BTreeSet<i64> {
        let replies = ended.iter().flat_map(|shell| shell.program.printed(&[prefix]));
        replies.filter_map(|reply| reply.rsplit_once("-- ")?.1.parse().ok()).collect()
    };
    let stored: BTreeSet<i64> =
        observer.read(|sql| sql.prepare("SELECT x FROM t")?.query_map([], |row| row.get(0))?.collect()).await?;
    assert!(!keys("ok: ").is_empty(), "no transaction was acknowledged");
    assert_eq!(&keys("ok: ") - &stored, BTreeSet::new(), "acknowledged transactions are lost");
    assert_eq!(&keys("failed: ") & &stored, BTreeSet::new(), "failed transactions are stored");
    assert_eq!(number(&observer, "SELECT count(*) FROM t").await, 2 * stored.len() as i64, "one is torn or repeated");
    let expected = content(&cluster, &observer).await;
    for (index, shell) in running.iter_mut().enumerate() {
        assert!(shell.ask("SELECT count(*) FROM t").await.starts_with("ok: "));
        let file = fs::read(cluster.directory().join(format!("shell-{index}/quipu-cache.db")))?;
        assert!(file == expected, "the file of shell {index} differs");
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn paused_primary_commits_nothing_and_reveals_no_stale_state() -> Result<(), BoxError> {
    let cluster = Cluster::start(3).await;
    let mut old = Shell::start(&cluster, "old", SHORT_SESSION_MS);
    primary_of(std::slice::from_mut(&mut old)).await;
    old.program.pause();
    let new = open(&cluster, "new", |_| {}).await;
    within(new.primary()).await?;
    execute(&new, "INSERT INTO t VALUES (1)").await?;

    // These requests wait in the pipe, and arrive before any response of the cluster.
    old.send("DELETE FROM t").await;
    old.send("INSERT INTO t VALUES (20)").await;
    old.program.goes_on().prints(old.requests, REPLY).await;
    let replies = old.program.printed(REPLY).split_off(old.requests - 2);
    assert!(replies.iter().all(|reply| !reply.starts_with("ok: ")), "a deposed primary has committed: {replies:?}");
    assert_eq!(old.ask("SELECT sum(x) FROM t").await, "ok: 1");

    // Its own insert must not return with its next term.
    new.close().await;
    primary_of(std::slice::from_mut(&mut old)).await;
    old.ask("INSERT INTO t VALUES (300)").await;
    assert_eq!(old.ask("SELECT sum(x) FROM t WHERE x < 300").await, "ok: 1");
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn primary_that_is_fenced_during_a_transaction_withholds_its_result() -> Result<(), BoxError> {
    let cluster = Cluster::start(3).await;
    let (database, log) = (primary(&cluster, "only").await, LOG.parse::<LogName>()?);
    let ((report, is_running), (release, released)) = (oneshot::channel(), oneshot::channel());
    let transaction = database.transaction(move |sql| {
        report.send(()).expect("the test waits");
        released.blocking_recv().expect("the test continues");
        sql.execute("INSERT INTO t VALUES (20)", [])
    });
    let fence = async {
        is_running.await?;
        cluster.client().acquire_writer(&log, "operator").await?;
        Ok::<_, BoxError>(release.send(()))
    };
    let (outcome, fenced) = within(join(transaction, fence)).await;
    assert!(fenced?.is_ok() && matches!(outcome, Err(Error::NotPrimary)), "{outcome:?}");

    within(database.primary()).await?;
    execute(&database, "INSERT INTO t VALUES (1)").await?;
    assert_eq!(number(&database, "SELECT sum(x) FROM t").await, 1);
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn transaction_that_only_reads_returns_no_stale_rows() -> Result<(), BoxError> {
    let cluster = Cluster::start(3).await;
    let (old, log) = (primary(&cluster, "old").await, LOG.parse::<LogName>()?);
    let new = open(&cluster, "new", |_| {}).await;
    let ((report, is_running), (release, released)) = (oneshot::channel(), oneshot::channel());
    let transaction = old.transaction(move |sql| {
        report.send(()).expect("the test waits");
        released.blocking_recv().expect("the test continues");
        sql.query_one("SELECT count(*) FROM t", [], |row| row.get::<_, i64>(0))
    });
    let take_over = async {
        is_running.await?;
        cluster.client().acquire_writer(&log, "operator").await?;
        new.primary().await?;
        execute(&new, "INSERT INTO t VALUES (1)").await?;
        Ok::<_, BoxError>(release.send(()))
    };
    let (outcome, taken_over) = within(join(transaction, take_over)).await;
    assert!(taken_over?.is_ok() && matches!(outcome, Err(Error::NotPrimary)), "{outcome:?}");
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn append_that_the_log_refuses_is_rolled_back_and_the_primary_continues() -> Result<(), BoxError> {
    let cluster = Cluster::start(3).await;
    let config = LogConfig::default().writers(Writers::Exclusive).max_batch_bytes(64 << 10);
    cluster.create_with(LOG, config).await;
    let database = primary(&cluster, "only").await;
    assert!(matches!(execute(&database, HUGE).await, Err(Error::NotAppended(_))));
    execute(&database, "INSERT INTO t VALUES (1)").await?;
    assert_eq!(number(&database, "SELECT count(*) FROM t").await, 1);
    content(&cluster, &database).await;
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn waiting_transactions_share_records_and_fail_alone() -> Result<(), BoxError> {
    let cluster = Cluster::start(3).await;
    let database = primary(&cluster, "only").await;
    execute(&database, "CREATE UNIQUE INDEX once ON t (x)").await?;
    let insert = |key: i64| database.transaction(move |sql| sql.execute("INSERT OR ROLLBACK INTO t VALUES (?)", [key]));
    let panics = database.transaction(|sql| -> rusqlite::Result<()> {
        sql.execute("INSERT INTO t VALUES (-1)", [])?;
        panic!("a closure panics");
    });
    let panics = std::panic::AssertUnwindSafe(panics).catch_unwind();
    let (outcomes, panicked) = within(join(join_all((0..400).map(|key| insert(key / 2))), panics)).await;
    assert!(panicked.is_err(), "the panic has not reached its caller");
    assert_eq!(outcomes.iter().filter(|outcome| matches!(outcome, Err(Error::Sql(_)))).count(), 200);
    assert_eq!(number(&database, "SELECT count(*) FROM t").await, 200);
    let records = cluster.client().barrier(&LOG.parse::<LogName>()?).await?.end;
    assert!(records < Offset::new(100), "200 transactions have needed {records} records");
    assert!(matches!(database.read(|sql| sql.execute("DELETE FROM t", [])).await, Err(Error::Sql(_))));
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn copies_are_equal_after_schema_changes_huge_transactions_and_a_trim() -> Result<(), BoxError> {
    let cluster = Cluster::start(3).await;
    let first = primary(&cluster, "first").await;
    let standby = open(&cluster, "standby", |_| {}).await;
    assert!(matches!(execute(&standby, "DELETE FROM t").await, Err(Error::NotPrimary)));
    let again = Database::open(config(&cluster.bootstrap(), cluster.directory().join("first")), system::environment());
    assert!(matches!(again.await, Err(Error::DirectoryInUse(_))));

    for round in 1..=3 {
        let is_whole = async {
            while let rows = number(&standby, "SELECT count(*) FROM t").await
                && rows != round * 60
            {
                assert_eq!(rows, (round - 1) * 60, "a read has seen a part of a transaction");
            }
        };
        within(join(execute(&first, HUGE), is_whole)).await.0?;
    }
    execute(&first, "DELETE FROM t; INSERT INTO t VALUES (7), (7); ALTER TABLE t ADD y DEFAULT 3").await?;
    assert_eq!(number(&standby, "SELECT sum(x * y) FROM t").await, 42);

    let (checkpoint, log) = (within(standby.checkpoint()).await?, LOG.parse::<LogName>()?);
    eventually("the log is trimmed", async || {
        let offsets = cluster.client().offsets(&log, Consistency::Linearizable).await.map_err(|e| e.to_string())?;
        if offsets.start() == checkpoint.offset { Ok(()) } else { Err(offsets.to_string()) }
    })
    .await;
    execute(&first, "CREATE INDEX by_x ON t (x); UPDATE t SET x = random()").await?;
    let late = open(&cluster, "late", |_| {}).await;
    let expected = content(&cluster, &first).await;
    assert!(content(&cluster, &standby).await == expected && content(&cluster, &late).await == expected);

    // Only resignations end these sessions in time.
    standby.close().await;
    first.close().await;
    assert!(matches!(execute(&first, "DELETE FROM t").await, Err(Error::Closed)));
    within(late.primary()).await?;
    execute(&late, "INSERT INTO t (x) VALUES (1)").await?;
    assert_eq!(number(&late, "SELECT count(*) FROM t").await, 3);
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn ledger_example_continues_after_a_kill_of_its_primary() -> Result<(), BoxError> {
    if Program::is_this_process() {
        return ledger::run(&env::var(DIRECTORY)?, 8, Duration::from_secs(env::var(SECONDS)?.parse()?)).await;
    }
    let cluster = Cluster::start(3).await;
    let start = |name, seconds| {
        let directory = cluster.directory().join(name).display().to_string();
        Program::start(LEDGER, &cluster, &[(DIRECTORY, &directory), (SECONDS, seconds)])
    };
    let mut first = start("first", "600");
    first.prints(1, &["primary: the ledger is new"]).await;
    let mut second = start("second", "1");
    second.prints(1, &["standby: "]).await;
    first.kill().await;
    assert!(second.exits().await.success());
    assert!(second.printed(&["primary: "])[0].contains("ms after"));
    assert_eq!(second.printed(&["checked: "]).len(), 1);
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn copy_with_a_long_query_leaves_the_election_to_another() -> Result<(), BoxError> {
    let cluster = Cluster::start(1).await;
    let old = primary(&cluster, "old").await;
    let busy = open(&cluster, "busy", |_| {}).await;
    let ((began, has_begun), (end, is_ended)) = (oneshot::channel(), std::sync::mpsc::channel::<()>());
    let query = busy.read(move |_| Ok((began.send(()), is_ended.recv())));
    let failover = async {
        within(has_begun).await?;
        execute(&old, "INSERT INTO t VALUES (1)").await?;
        old.close().await;
        let other = open(&cluster, "other", |_| {}).await;
        within(other.primary()).await?;
        execute(&other, "INSERT INTO t VALUES (2)").await?;
        other.close().await;
        drop(end);
        Ok::<_, BoxError>(())
    };
    let (queried, failed_over) = join(query, failover).await;
    failed_over.and(Ok(queried.map(drop)?))?;
    within(busy.primary()).await?;
    assert_eq!(number(&busy, "SELECT sum(x) FROM t").await, 3);
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn lost_cluster_and_wrong_address_keep_the_local_database_which_another_cluster_imports() -> Result<(), BoxError>
{
    let (lost, other) = (Cluster::start(1).await, Cluster::start(1).await);
    let (directory, exported) = (lost.directory().join("copy"), lost.directory().join("exported"));
    let database = primary(&lost, "copy").await;
    execute(&database, "INSERT INTO t VALUES (7)").await?;
    lost.kill_all();
    within(database.export_local(&exported)).await?;
    within(database.close()).await;
    drop(database);

    let before = fs::read(directory.join("quipu-cache.db"))?;
    let refusal = async |config| within(Database::open(config, system::environment())).await.err();
    let mut unreachable = config(&lost.bootstrap(), &directory);
    unreachable.client.retry_timeout = Duration::from_millis(100);
    let alone = within(Database::open(unreachable, system::environment())).await?;
    assert_eq!(
        within(alone.read_local(|sql| sql.query_one("SELECT x FROM t", [], |row| row.get::<_, i64>(0)))).await?,
        7
    );
    within(alone.close()).await;
    drop(alone);
    let of_other_cluster = refusal(config(&other.bootstrap(), &directory)).await;
    assert!(matches!(of_other_cluster, Some(Error::OtherDatabase { .. })), "{of_other_cluster:?}");
    let by_default = Config::new([other.bootstrap()], LOG.parse()?, other.directory().join("new"));
    assert!(matches!(refusal(by_default).await, Some(Error::NoLog(_))));
    assert!(fs::read(directory.join("quipu-cache.db"))? == before);

    let (new, standby) =
        (open(&other, "new", |_| {}).await, open(&other, "standby", |config| config.is_candidate = false).await);
    within(new.primary()).await?;
    within(new.import(&exported)).await?;
    assert!(matches!(within(new.import(&exported)).await, Err(Error::NotEmpty)));
    within(new.migrate(|sql| sql.execute_batch("ALTER TABLE t ADD y DEFAULT 1"))).await?;
    assert_eq!(number(&standby, "SELECT x + y FROM t").await, 8);
    assert!(content(&other, &standby).await == content(&other, &new).await);
    Ok(())
}

pub(crate) fn config(nodes: &str, directory: impl Into<std::path::PathBuf>) -> Config {
    let mut config = Config::new(nodes.split(','), LOG.parse().expect("a valid name"), directory);
    config.creates_log = true;
    config
}

/// Opens a copy in this process.
pub(crate) async fn open(cluster: &Cluster, name: &str, change: impl FnOnce(&mut Config)) -> Database {
    let mut config = config(&cluster.bootstrap(), cluster.directory().join(name));
    config.client.session_timeout = Duration::from_millis(LONG_SESSION_MS);
    change(&mut config);
    within(Database::open(config, system::environment())).await.expect("a copy starts")
}

/// Opens the first copy, and creates a table without a primary key.
pub(crate) async fn primary(cluster: &Cluster, name: &str) -> Database {
    let database = open(cluster, name, |_| {}).await;
    within(database.primary()).await.expect("the only copy is elected");
    execute(&database, "CREATE TABLE t (x)").await.expect("a table is created");
    database
}

pub(crate) async fn execute(database: &Database, statements: &'static str) -> Result<(), Error> {
    within(database.transaction(|sql| sql.execute_batch(statements))).await
}

pub(crate) async fn number(database: &Database, query: &'static str) -> i64 {
    within(database.read(|sql| sql.query_one(query, [], |row| row.get(0)))).await.expect("a query succeeds")
}

/// Exports a copy, and checks it with a plain connection. Returns the file.
pub(crate) async fn content(cluster: &Cluster, database: &Database) -> Vec<u8> {
    static EXPORTS: AtomicUsize = AtomicUsize::new(0);
    let path = cluster.directory().join(format!("export-{}", EXPORTS.fetch_add(1, Ordering::Relaxed)));
    within(database.export(&path)).await.expect("a copy is exported");
    let check = Connection::open(&path).and_then(|sql| sql.query_one("PRAGMA integrity_check", [], |row| row.get(0)));
    assert_eq!(check, Ok("ok".to_owned()));
    fs::read(path).expect("the export exists")
}

/// Waits until a shell commits a transaction, which creates missing tables. Returns its index.
async fn primary_of(shells: &mut [Shell]) -> usize {
    const SCHEMA: &str = "CREATE TABLE IF NOT EXISTS t (x); CREATE TABLE IF NOT EXISTS pad (id PRIMARY KEY, bytes)";
    eventually("a shell is the primary", async || {
        let mut replies = Vec::new();
        for shell in shells.iter_mut() {
            replies.push(shell.ask(SCHEMA).await);
        }
        replies.iter().position(|reply| reply.starts_with("ok: ")).ok_or_else(|| format!("{replies:?}"))
    })
    .await
}

/// A copy in a process of its own. It runs its lines concurrently, and replies to each with one line.
struct Shell {
    program: Program,
    requests: usize,
}

impl Shell {
    fn start(cluster: &Cluster, name: &str, session_ms: u64) -> Self {
        let directory = cluster.directory().join(name).display().to_string();
        let program = Program::start(SHELL, cluster, &[(DIRECTORY, &directory), (SESSION_MS, &session_ms.to_string())]);
        Self { program, requests: 0 }
    }

    async fn send(&mut self, request: &str) {
        self.program.send(request).await;
        self.requests += 1;
    }

    async fn ask(&mut self, request: &str) -> String {
        self.send(request).await;
        self.program.prints(self.requests, REPLY).await;
        self.program.printed(REPLY).pop().expect("a reply").to_owned()
    }

    async fn serve() -> Result<(), BoxError> {
        let mut config = config(&env::var("QUIPU_BOOTSTRAP")?, env::var(DIRECTORY)?);
        config.client.session_timeout = Duration::from_millis(env::var(SESSION_MS)?.parse()?);
        config.checkpoints = Some(CheckpointPolicy::default().records(5).pause(Duration::ZERO));
        let database = Database::open(config, system::environment()).await?;
        let answer = async |line: String| {
            let sql = line.clone();
            let outcome = if line.starts_with("SELECT") {
                database.read(move |db| db.query_one(&sql, [], |row| row.get::<_, i64>(0))).await.map(|n| n.to_string())
            } else {
                database.transaction(move |db| db.execute_batch(&sql)).await.map(|()| line.clone())
            };
            match outcome {
                Ok(output) => format!("ok: {output}"),
                Err(error) if error.has_no_side_effects() => format!("failed: {error}: {line}"),
                Err(error) => format!("unknown: {error}: {line}"),
            }
        };
        let (mut lines, mut running) = (BufReader::new(tokio::io::stdin()).lines(), FuturesUnordered::new());
        loop {
            tokio::select! {
                Some(reply) = running.next() => println!("{reply}"),
                line = lines.next_line() => match line? {
                    Some(line) => running.push(answer(line)),
                    None => return Ok(()),
                },
            }
        }
    }
}
