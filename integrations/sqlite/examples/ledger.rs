//! A bank with concurrent writers, which measures durable transactions per second and the failover time.
//!
//! `ledger DIRECTORY WRITERS SECONDS` waits until it is the primary, transfers money for that time, and checks
//! the books. Start two, and kill the primary: the other one prints the time between the last transfer of
//! the old primary and the acknowledgement of its own first one. That needs the clock of one machine.
#![allow(clippy::print_stdout, reason = "an example shows its results")]

use std::time::Duration;

use futures_util::future::try_join_all;
use quipu_sdk::{BoxError, Environment, system};
use quipu_sqlite::rusqlite::{self, Connection, OptionalExtension as _};
use quipu_sqlite::{Config, Database, Error};

const ACCOUNTS: u64 = 1_000;
const SCHEMA: &str = "
    CREATE TABLE IF NOT EXISTS accounts (id INTEGER PRIMARY KEY, balance INTEGER NOT NULL);
    CREATE TABLE IF NOT EXISTS transfers (payer, payee, amount, at REAL DEFAULT (unixepoch('subsec')))";

#[tokio::main]
async fn main() -> Result<(), BoxError> {
    let arguments: Vec<String> = std::env::args().skip(1).collect();
    let [directory, writers, seconds] = &arguments[..] else {
        return Err("expected the arguments DIRECTORY WRITERS SECONDS".into());
    };
    run(directory, writers.parse()?, Duration::from_secs(seconds.parse::<u32>()?.into())).await
}

/// Runs one copy of the bank.
pub(crate) async fn run(directory: &str, writers: u16, duration: Duration) -> Result<(), BoxError> {
    let nodes = std::env::var("QUIPU_BOOTSTRAP").unwrap_or("127.0.0.1:7001".to_owned());
    let environment = system::environment();
    let mut config = Config::new(nodes.split(','), "ledger".parse()?, directory);
    config.creates_log = true;
    let database = Database::open(config, environment.clone()).await?;
    database.caught_up().await?;
    println!("standby: caught up");

    let previous = until_committed(&database, |sql| {
        sql.execute_batch(SCHEMA)?;
        let previous = sql.query_one("SELECT at FROM transfers ORDER BY rowid DESC LIMIT 1", [], |row| row.get(0));
        transfer(sql, 0, 1, 1)?;
        previous.optional()
    })
    .await?;
    let now = Connection::open_in_memory()?.query_one("SELECT unixepoch('subsec')", [], |row| row.get::<_, f64>(0))?;
    match previous {
        Some::<f64>(at) => println!("primary: {:.0} ms after the last transfer of the previous one", (now - at) * 1e3),
        None => println!("primary: the ledger is new"),
    }

    let began = environment.clock.monotonic();
    let writers = (0..writers).map(|_| write(&database, &environment, began + duration));
    let mut latencies = try_join_all(writers).await?.concat();
    let rate = latencies.len() as f64 / (environment.clock.monotonic() - began).as_secs_f64();
    latencies.sort_unstable();
    let [median, p99] = [50, 99].map(|rank| latencies.get(latencies.len() * rank / 100).copied().unwrap_or_default());
    println!("committed: {} transactions, {rate:.0}/s, median {median:.1?}, p99 {p99:.1?}", latencies.len());

    let wrong = database.read(wrong_balances).await?;
    database.close().await;
    if wrong > 0 {
        return Err(format!("{wrong} balances differ from their transfers").into());
    }
    println!("checked: all balances match their transfers");
    Ok(())
}

/// Commits one transfer after the other until `end`. Returns their latencies.
async fn write(database: &Database, environment: &Environment, end: Duration) -> Result<Vec<Duration>, BoxError> {
    let mut latencies = Vec::new();
    while let began = environment.clock.monotonic()
        && began < end
    {
        let [payer, payee, amount] =
            [ACCOUNTS, ACCOUNTS, 100].map(|bound| environment.random.below(bound).cast_signed());
        until_committed(database, move |sql| transfer(sql, payer, payee, amount)).await?;
        latencies.push(environment.clock.monotonic() - began);
    }
    Ok(latencies)
}

/// Repeats `work` while it certainly had no effect, and may still succeed.
async fn until_committed<T: Send + 'static>(
    database: &Database,
    work: impl FnOnce(&Connection) -> rusqlite::Result<T> + Copy + Send + 'static,
) -> Result<T, Error> {
    loop {
        database.primary().await?;
        match database.transaction(work).await {
            Err(error) if error.is_retryable() => {}
            outcome => return outcome,
        }
    }
}

fn transfer(sql: &Connection, payer: i64, payee: i64, amount: i64) -> rusqlite::Result<()> {
    let mut add =
        sql.prepare_cached("INSERT INTO accounts VALUES (?1, ?2) ON CONFLICT DO UPDATE SET balance = balance + ?2")?;
    add.execute([payer, -amount])?;
    add.execute([payee, amount])?;
    let mut record = sql.prepare_cached("INSERT INTO transfers (payer, payee, amount) VALUES (?, ?, ?)")?;
    record.execute([payer, payee, amount]).map(drop)
}

fn wrong_balances(sql: &Connection) -> rusqlite::Result<i64> {
    let query = "SELECT count(*) FROM (
        SELECT id FROM (SELECT id, balance FROM accounts
            UNION ALL SELECT payer, amount FROM transfers UNION ALL SELECT payee, -amount FROM transfers)
        GROUP BY id HAVING sum(balance) != 0)";
    sql.query_one(query, [], |row| row.get(0))
}
