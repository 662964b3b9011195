//! Writer epochs and conditional appends: the commands, and primaries that compete for a log while
//! its leader is killed repeatedly.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use bytes::Bytes;
use quipu_sdk::{
    AppendError, AppendId, Client, Environment, LogConfig, LogName, Offset, OffsetRange, Producer, ProducerConfig,
    ReaderConfig, Resolution, Writers, system,
};
use quipu_tests::{Cluster, Ledger, TIMEOUT, eventually};
use rustix::process::{Pid, Signal, kill_process};
use tokio::io::{AsyncBufReadExt as _, AsyncWriteExt as _, BufReader};

/// Time for which primaries compete. `QUIPU_FIGHT_SECONDS` changes it.
const DURATION: Duration = Duration::from_secs(15);
/// Time between two kills of the leader.
const KILL_EVERY: Duration = Duration::from_secs(3);
/// Time without an answer after which an append has an unknown outcome, and is resolved.
const DELIVERY_TIMEOUT: Duration = Duration::from_millis(700);
/// Longest pause of a fenced primary, in milliseconds.
const MAX_PAUSE_MS: u64 = 400;
/// Number of counters in the database of the primaries.
const KEYS: u64 = 8;

#[tokio::test(flavor = "multi_thread")]
async fn only_the_newest_writer_epoch_can_append() {
    let cluster = Cluster::start(3).await;
    cluster.quipu(["log", "create", "accounts", "--writers", "exclusive"]).succeeds().await;
    let show = async || cluster.quipu(["writer", "show", "accounts"]).succeeds().await;
    show().await.prints("accounts has no writer epoch yet, and has offsets 0..0\n");
    let acquire = |holder| cluster.quipu(["writer", "acquire", "accounts", "--holder", holder, "--json"]).succeeds();
    acquire("db-1").await.prints(acquisition(1, 0));

    let append = |epoch| cluster.quipu(["append", "accounts", "--epoch", epoch]);
    append("1").input("a\nb\n").succeeds().await.prints("appended 2 records at 0..2\n");
    acquire("db-2").await.prints(acquisition(2, 2));
    let fenced = append("1").input("c\n").is_refused().await;
    fenced.complains_of("the writer is fenced: \"db-2\" holds epoch 2");
    let ahead = append("3").input("c\n").is_refused().await;
    ahead.complains_of("that writer epoch was never acquired: the log's is 2");
    let without = cluster.quipu(["append", "accounts"]).input("c\n").is_refused().await;
    without.complains_of("this log requires a writer epoch");
    cluster.quipu(["append", "accounts", "--epoch", "0"]).run().await.exits_with(2).complains_of("--epoch");

    show().await.prints("db-2 holds writer epoch 2 of accounts, which has offsets 0..2\n");
    let shown = cluster.quipu(["writer", "show", "accounts", "--json"]).succeeds().await.json();
    let field = |name: &str| shown[name].clone();
    assert_eq!((field("epoch"), field("holder")), (2.into(), "db-2".into()), "{shown}");
    assert_eq!((field("start"), field("end")), (0.into(), 2.into()), "{shown}");
    assert!(field("acquired_at_ms").as_i64().is_some_and(|at| at > 0), "{shown}");
    cluster.quipu(["read", "accounts"]).succeeds().await.prints("a\nb\n");
}

#[tokio::test(flavor = "multi_thread")]
async fn lines_are_appended_at_the_expected_end_or_not_at_all() {
    let cluster = Cluster::start(3).await;
    cluster.quipu(["log", "create", "accounts"]).succeeds().await;
    let append = |end| cluster.quipu(["append", "accounts", "--expect-end", end]);
    append("0").input("a\nb\n").succeeds().await.prints("appended 2 records at 0..2\n");
    append("0").input("c\n").is_refused().await.complains_of("the log ends at 2, and not at 0");
    append("3").input("c\n").is_refused().await.complains_of("the log ends at 2, and not at 3");
    append("2").input("").is_refused().await.complains_of("the input is empty");
    append("2").input("c\n").succeeds().await.prints("appended 1 record at 2..3\n");
    // All lines have to fit into one batch.
    let small = cluster.quipu(["append", "accounts", "--expect-end", "3", "--batch-records", "1"]);
    small.input("d\ne\n").is_refused().await.complains_of("--batch-records");

    cluster.quipu(["writer", "acquire", "accounts", "--holder", "db-1"]).succeeds().await;
    let both = cluster.quipu(["append", "accounts", "--epoch", "1", "--expect-end", "3"]);
    both.input("d\n").succeeds().await.prints("appended 1 record at 3..4\n");
    cluster.quipu(["read", "accounts"]).succeeds().await.prints("a\nb\nc\nd\n");
}

#[tokio::test(flavor = "multi_thread")]
async fn interrupted_conditional_append_appends_nothing() {
    let cluster = Cluster::start(1).await;
    cluster.quipu(["log", "create", "accounts"]).succeeds().await;
    let mut append = cluster.quipu(["append", "accounts", "--expect-end", "0"]).spawn_fed();
    // More than the pipe can hold: when all is written, the command is reading.
    let mut input = append.stdin.take().expect("a pipe");
    input.write_all(format!("{}\n", "x".repeat(1 << 10)).repeat(1 << 10).as_bytes()).await.expect("it reads");
    let pid = append.id().and_then(|pid| Pid::from_raw(pid.cast_signed())).expect("it runs");
    kill_process(pid, Signal::INT).expect("it can be signalled");
    let ended = tokio::time::timeout(TIMEOUT, append.wait_with_output()).await.expect("it ends");
    let ended = ended.expect("it can be awaited");
    let stderr = String::from_utf8_lossy(&ended.stderr);
    assert_eq!((ended.status.code(), ended.stdout.len()), (Some(1), 0), "{stderr}");
    assert!(stderr.contains("nothing was appended"), "{stderr}");
    drop(input);
    cluster.quipu(["read", "accounts"]).succeeds().await.prints("");
}

#[tokio::test(flavor = "multi_thread")]
async fn repeated_acquisition_returns_its_first_answer() {
    let cluster = Cluster::start(3).await;
    cluster.quipu(["log", "create", "accounts"]).succeeds().await;
    let acquire =
        |holder, id| cluster.quipu(["writer", "acquire", "accounts", "--holder", holder, "--request-id", id, "--json"]);
    let (first, second) = ("0123456789abcdef0123456789abcdef", "ffffffffffffffffffffffffffffffff");
    acquire("db-1", first).succeeds().await.prints(acquisition(1, 0));
    cluster.quipu(["append", "accounts"]).input("a\n").succeeds().await;
    acquire("db-1", first).succeeds().await.prints(acquisition(1, 0));
    acquire("db-2", second).succeeds().await.prints(acquisition(2, 1));
    // The epochs are on the disk of every node.
    cluster.kill_all();
    cluster.start_all().await;
    acquire("db-1", first).succeeds().await.prints(acquisition(1, 0));
    cluster.quipu(["append", "accounts", "--epoch", "2"]).input("b\n").succeeds().await;

    acquire("db-3", "0123").run().await.exits_with(2).complains_of("32 hexadecimal digits");
    acquire("", second).is_refused().await.complains_of("holder");
    let nowhere = cluster.quipu(["writer", "acquire", "nowhere", "--holder", "db-1"]).is_refused().await;
    nowhere.complains_of("there is no log nowhere");
    cluster.quipu(["writer", "show", "nowhere"]).is_refused().await.complains_of("there is no log nowhere");
    let shown = cluster.quipu(["writer", "show", "accounts", "--json"]).succeeds().await.json();
    assert_eq!((&shown["epoch"], &shown["holder"]), (&2.into(), &"db-2".into()), "{shown}");
}

#[tokio::test(flavor = "multi_thread")]
async fn conditional_acquisition_needs_the_present_epoch() {
    let cluster = Cluster::start(1).await;
    cluster.quipu(["log", "create", "accounts"]).succeeds().await;
    let acquire = |holder, epoch| {
        cluster.quipu(["writer", "acquire", "accounts", "--holder", holder, "--if-epoch", epoch, "--json"])
    };
    acquire("db-1", "1").is_refused().await.complains_of("the writer epoch of accounts is 0, and not 1");
    acquire("db-1", "0").succeeds().await.prints(acquisition(1, 0));
    acquire("db-2", "0").is_refused().await.complains_of("is 1 (held by \"db-1\"), and not 0");
    acquire("db-2", "1").succeeds().await.prints(acquisition(2, 0));
}

#[tokio::test(flavor = "multi_thread")]
async fn watch_prints_each_writer_and_the_end_of_a_leadership() {
    let cluster = Cluster::start(1).await;
    let log = cluster.create("accounts").await;
    let mut watch = cluster.quipu(["writer", "watch", "accounts", "--json"]).spawn();
    let mut printed = BufReader::new(watch.stdout.take().expect("a pipe")).lines();
    let mut next = async || {
        let line = tokio::time::timeout(TIMEOUT, printed.next_line()).await.expect("the watch prints a change");
        line.expect("a pipe").expect("a line")
    };
    assert_eq!(next().await, r#"{"epoch":0,"holder":"","is_leader":false}"#);
    cluster.client().acquire_writer(&log, "db-1").await.expect("the epoch");
    assert_eq!(next().await, r#"{"epoch":1,"holder":"db-1","is_leader":false}"#);
    let lease = cluster.client().campaign(&log, "db-2").await.expect("the only candidate wins");
    assert_eq!(next().await, r#"{"epoch":2,"holder":"db-2","is_leader":true}"#);
    lease.resign().await.expect("the lease is released");
    assert_eq!(next().await, r#"{"epoch":2,"holder":"db-2","is_leader":false}"#);

    drop(printed);
    let ended = tokio::time::timeout(TIMEOUT, watch.wait()).await.expect("it ends without a reader");
    assert_eq!(ended.expect("a child can be awaited").code(), Some(0));
    cluster.quipu(["writer", "watch", "nowhere"]).is_refused().await.complains_of("there is no log nowhere");
}

#[tokio::test(flavor = "multi_thread")]
async fn competing_primaries_lose_nothing_and_never_write_concurrently() {
    let cluster = Cluster::start(3).await;
    let config = LogConfig::default().writers(Writers::Exclusive);
    let log = cluster.create_with("fought-over", config).await;
    let environment = system::environment();
    let until = environment.clock.monotonic() + duration();
    let (one, other, kills) = tokio::join!(
        Primary::new(cluster.client(), &log, "db-1", &environment).compete(until),
        Primary::new(cluster.client(), &log, "db-2", &environment).compete(until),
        kill_leaders(&cluster, &log, &environment, until),
    );
    print_results(&[&one, &other], kills);
    assert!(kills > 0, "no leader was killed");
    for results in [&one, &other] {
        assert!(
            results.epochs.len() > 1 && results.fenced > 0 && !results.acknowledged.is_empty(),
            "a primary never wrote or was never fenced"
        );
    }

    let epochs: BTreeSet<u64> = one.epochs.iter().chain(&other.epochs).copied().collect();
    assert_eq!(epochs.len(), one.epochs.len() + other.epochs.len(), "an epoch was given twice");
    let mut acknowledged = [one.acknowledged, other.acknowledged].concat();
    acknowledged.sort();
    let expected = acknowledged.iter().fold(Database::default(), |mut database, (offset, value)| {
        database.apply(*offset, value);
        database
    });
    // Each append was acknowledged, resolved, or has certainly failed. The log has the acknowledged
    // ones once, and nothing else.
    cluster.each_replica_reads(log.as_str()).await.holds(&Ledger { acknowledged, unknown: Vec::new() });
    let last = [one.last, other.last].into_iter().flatten().max_by_key(|(epoch, _)| *epoch).expect("somebody wrote");
    assert_eq!(last.1.counters, expected.counters, "the last primary's state differs from the log");
}

fn duration() -> Duration {
    std::env::var("QUIPU_FIGHT_SECONDS").map_or(DURATION, |seconds| {
        Duration::from_secs(seconds.parse().expect("QUIPU_FIGHT_SECONDS is a number of seconds"))
    })
}

/// Kills the leader repeatedly, and starts it again after another node has taken over. Returns the
/// number of kills.
async fn kill_leaders(cluster: &Cluster, log: &LogName, environment: &Environment, until: Duration) -> usize {
    let mut kills = 0;
    loop {
        tokio::time::sleep(KILL_EVERY).await;
        if environment.clock.monotonic() >= until {
            return kills;
        }
        let killed = cluster.leader_of(log.as_str()).await.kill();
        kills += 1;
        cluster.leader_of(log.as_str()).await;
        killed.start().serves().await;
    }
}

/// Counters, built from the records of a log: `EPOCH NAME NUMBER KEY COUNT`.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
struct Database {
    counters: BTreeMap<String, u64>,
    /// Offset of the next record.
    end: Offset,
    /// Epoch of the last record.
    epoch: u64,
}

impl Database {
    /// Applies the next record of the log.
    fn apply(&mut self, offset: Offset, value: &Bytes) {
        let text = std::str::from_utf8(value).expect("text");
        let words: Vec<&str> = text.split(' ').collect();
        let [epoch, _, _, key, count] = words[..] else { panic!("{text:?} at {offset}") };
        let (epoch, count): (u64, u64) = (epoch.parse().expect("an epoch"), count.parse().expect("a count"));
        assert_eq!(offset, self.end, "offset after {} records", self.end);
        assert!(epoch >= self.epoch, "epoch {epoch} at {offset} comes after {}", self.epoch);
        let counter = self.counters.entry(key.to_owned()).or_default();
        assert_eq!(count, *counter + 1, "{text:?} at {offset} was written by a primary that had not read {counter}");
        (*counter, self.end, self.epoch) = (count, offset.next(), epoch);
    }

    /// Builds the database from all records below `end`. `None` if the log cannot be read now.
    async fn replay(client: &Client, log: &LogName, end: Offset) -> Option<Self> {
        let mut reader = client.reader(log, ReaderConfig::default()).expect("a reader");
        let mut database = Self::default();
        while database.end < end {
            match reader.next().await {
                Ok(record) => {
                    let record = record.unwrap_or_else(|| panic!("the log ends at {} before {end}", database.end));
                    database.apply(record.offset, &record.value.expect("a value"));
                }
                Err(error) if error.is_retryable() => return None,
                Err(error) => panic!("a replay failed: {error:?}"),
            }
        }
        Some(database)
    }
}

/// Results of a primary's appends.
#[derive(Default)]
struct Results {
    acknowledged: Vec<(Offset, Bytes)>,
    /// Numbers of appends without an answer that were stored, and that never will be.
    resolved: [usize; 2],
    fenced: usize,
    epochs: Vec<u64>,
    /// Last epoch, and the database at its end.
    last: Option<(u64, Database)>,
}

/// A database that writes to the log while it holds the newest epoch.
struct Primary<'a> {
    client: &'a Client,
    log: &'a LogName,
    name: &'static str,
    environment: &'a Environment,
    number: u64,
    results: Results,
}

impl<'a> Primary<'a> {
    fn new(client: &'a Client, log: &'a LogName, name: &'static str, environment: &'a Environment) -> Self {
        Self { client, log, name, environment, number: 0, results: Results::default() }
    }

    async fn compete(mut self, until: Duration) -> Results {
        while self.environment.clock.monotonic() < until {
            self.write_until_fenced(until).await;
            self.environment.clock.sleep(Duration::from_millis(self.below(MAX_PAUSE_MS))).await;
        }
        self.results
    }

    fn below(&self, bound: u64) -> u64 {
        self.environment.random.next() % bound
    }

    /// Acquires the epoch, replays, and writes until it is fenced.
    async fn write_until_fenced(&mut self, until: Duration) {
        let writer = match self.client.acquire_writer(self.log, self.name).await {
            Ok(writer) => writer,
            Err(error) if error.is_retryable() || !error.has_no_side_effects() => return,
            Err(error) => panic!("{} cannot acquire {}: {error:?}", self.name, self.log),
        };
        let epoch = writer.epoch.get();
        self.results.epochs.push(epoch);
        let Some(mut database) = Database::replay(self.client, self.log, writer.end).await else { return };
        let config = ProducerConfig::default().writer_epoch(writer.epoch).delivery_timeout(DELIVERY_TIMEOUT);
        let producer = self.client.producer(self.log, config).expect("a producer");
        while self.environment.clock.monotonic() < until && self.write(&producer, epoch, &mut database).await {}
        self.results.last = Some((epoch, database));
    }

    /// Appends once, at the end of the log that it has read. Returns false if it is fenced.
    async fn write(&mut self, producer: &Producer, epoch: u64, database: &mut Database) -> bool {
        let values = self.next_values(epoch, database);
        let records = values.iter().map(|value| producer.record(value.clone())).collect();
        let range = match producer.append_at(database.end, records).await {
            Ok(range) => range,
            Err(AppendError::WriterFenced { current, holder }) => {
                // The newer epoch may be its own: from an acquisition that timed out and was applied later.
                assert!(current.get() > epoch, "{holder} fences {} under epoch {epoch} by {current}", self.name);
                self.results.fenced += 1;
                return false;
            }
            Err(AppendError::OutcomeUnknown { append, .. }) => {
                match self.resolve(append.expect("the producer is idempotent")).await {
                    Some(range) => range,
                    None => return true,
                }
            }
            // The append was not stored, and may be repeated.
            Err(error) if error.is_retryable() && error.has_no_side_effects() => return true,
            Err(error) => panic!("{} under epoch {epoch}: {error:?}", self.name),
        };
        let expected = OffsetRange::new(database.end, database.end.advance(values.len() as u64));
        assert_eq!(range, expected, "it was stored at another offset than the expected end");
        for value in values {
            self.results.acknowledged.push((database.end, value.clone()));
            database.apply(database.end, &value);
        }
        true
    }

    /// One to three records, each of which increments a counter.
    fn next_values(&mut self, epoch: u64, database: &Database) -> Vec<Bytes> {
        let mut counters = database.counters.clone();
        let next = |number: u64| {
            let key = format!("key-{}", self.below(KEYS));
            let count = counters.entry(key.clone()).or_default();
            *count += 1;
            format!("{epoch} {} {number} {key} {count}", self.name).into()
        };
        let count = 1 + self.below(3);
        let values = (self.number..self.number + count).map(next).collect();
        self.number += count;
        values
    }

    /// Asks the log for the outcome of an append until it answers.
    async fn resolve(&mut self, append: AppendId) -> Option<OffsetRange> {
        let resolved =
            eventually("an append is resolved", async || match self.client.resolve(self.log, append).await {
                Ok(resolution) => Ok(resolution),
                Err(error) => Err(format!("{error:?}")),
            })
            .await;
        match resolved {
            Resolution::Appended(range) => {
                self.results.resolved[0] += 1;
                Some(range)
            }
            Resolution::NotAppended => {
                self.results.resolved[1] += 1;
                None
            }
            Resolution::Forgotten => panic!("{append:?} was forgotten within seconds"),
        }
    }
}

/// Prints the results of both primaries.
#[expect(clippy::print_stderr, reason = "a longer run needs its results")]
fn print_results(all: &[&Results], kills: usize) {
    for results in all {
        let [landed, never] = results.resolved;
        eprintln!(
            "{} records acknowledged under {} epochs, fenced {} times; of appends without an answer {landed} were \
             stored and {never} never will be",
            results.acknowledged.len(),
            results.epochs.len(),
            results.fenced,
        );
    }
    eprintln!("{kills} leaders were killed");
}

/// The output of `quipu writer acquire --json` for the first log of a cluster.
fn acquisition(epoch: u64, end: u64) -> String {
    format!("{{\"epoch\":{epoch},\"end\":{end},\"log_id\":1}}\n")
}
