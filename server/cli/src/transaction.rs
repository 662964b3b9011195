//! `quipu transaction`: lists, describes and aborts transactions.

use std::io::{self, Write as _};

use clap::Subcommand;
use quipu_admin::escape::escaped;
use quipu_admin::failure::Failure;
use quipu_admin::transaction::{HeldUp, abort};
use quipu_output::{self as output, Table};
use quipu_sdk::{Client, TimeSpan, TransactionDescription, TransactionState, TransactionalId};
use serde_json::{Value, json};

/// List, describe and abort transactions.
///
/// Readers of a log cannot read past an open transaction. The cluster aborts it at its timeout.
#[derive(Debug, Subcommand)]
pub(crate) enum TransactionCommand {
    /// List the unfinished transactions, the oldest first.
    #[command(after_help = "Examples:\n  quipu transaction list\n  quipu transaction list --all --json")]
    List {
        /// Also list the ids whose last transaction is complete.
        #[arg(long)]
        all: bool,
        /// Print one line of JSON.
        #[arg(long)]
        json: bool,
    },
    /// Show the last transaction of an id, and the readers that it holds up.
    #[command(after_help = "Examples:\n  quipu transaction describe teller-1")]
    Describe {
        /// The transactional id.
        id: TransactionalId,
        /// Print one line of JSON.
        #[arg(long)]
        json: bool,
    },
    /// Abort the open transaction of an id.
    ///
    /// Its records never appear, and its producer gets an error. Flink commits the transactions of its last
    /// checkpoint after a restart: to abort one of these loses its records.
    #[command(
        after_help = "Examples:\n  quipu transaction abort teller-1\n  quipu transaction abort teller-1 --number 42"
    )]
    Abort {
        /// The transactional id.
        id: TransactionalId,
        /// Abort only the transaction with this number, and no later one.
        #[arg(long)]
        number: Option<u64>,
    },
}

impl TransactionCommand {
    pub(crate) async fn run(self, client: &Client) -> Result<(), Failure> {
        match self {
            Self::List { all, json: true } => {
                output::print_json(&client.transactions(all).await?.iter().map(to_json).collect::<Value>())?;
            }
            Self::List { all, json: false } => print_list(&client.transactions(all).await?, all)?,
            Self::Describe { id, json: true } => {
                let HeldUp { transaction, logs, groups } = HeldUp::by(client, &id).await?;
                let mut json = to_json(&transaction);
                json["logs"] = json!(logs);
                json["groups"] = json!(groups);
                output::print_json(&json)?;
            }
            Self::Describe { id, json: false } => print(&HeldUp::by(client, &id).await?)?,
            Self::Abort { id, number } => {
                let ended = abort(client, &id, number).await?;
                writeln!(
                    output::for_people(),
                    "{}: transaction {} is {}",
                    escaped(id.as_str()),
                    ended.number,
                    ended.state
                )?;
            }
        }
        Ok(())
    }
}

fn print_list(transactions: &[TransactionDescription], all: bool) -> io::Result<()> {
    if transactions.is_empty() {
        return writeln!(
            output::for_people(),
            "no {}",
            if all { "transactional ids" } else { "unfinished transactions" }
        );
    }
    let mut table = Table::new(["ID", " NUMBER", "STATE", " AGE", " TIMEOUT", "OWNER"]);
    for transaction in transactions {
        let age =
            if transaction.state.is_unfinished() { TimeSpan(transaction.age).to_string() } else { "-".to_owned() };
        let owner = if transaction.owner.is_empty() { "-" } else { &transaction.owner };
        table.row([
            &escaped(&transaction.transactional_id),
            &transaction.number,
            &transaction.state,
            &age,
            &TimeSpan(transaction.timeout),
            &owner,
        ]);
    }
    table.write(&mut output::for_people(), "")
}

fn print(held_up: &HeldUp) -> io::Result<()> {
    let transaction = &held_up.transaction;
    let mut output = output::for_people();
    let producer = transaction.producer.unwrap_or_default();
    writeln!(
        output,
        "{}: producer {}, epoch {}, timeout {}",
        escaped(&transaction.transactional_id),
        producer.id,
        producer.epoch,
        TimeSpan(transaction.timeout)
    )?;
    match transaction.state {
        TransactionState::Empty => return writeln!(output, "no transaction yet"),
        state if !state.is_unfinished() => return writeln!(output, "transaction {} is {state}", transaction.number),
        state => writeln!(
            output,
            "transaction {} began {} ago, and is {state}\n",
            transaction.number,
            TimeSpan(transaction.age)
        )?,
    }
    for group in &held_up.groups {
        writeln!(output, "it has uncommitted offsets of the group {}\n", escaped(group))?;
    }
    if transaction.logs.is_empty() {
        return writeln!(output, "it has no records in a log that you may see");
    }
    let mut table = Table::new(["LOG", " STABLE END", " WAITING", "READERS HELD UP"]);
    for (name, log) in &held_up.logs {
        table.row([name, &log.stable_end, &log.waiting, &escaped(&log.reader_names())]);
    }
    table.write(&mut output, "")?;
    match transaction.logs.len() - held_up.logs.len() {
        0 => Ok(()),
        more => writeln!(output, "and {more} more"),
    }
}

fn to_json(transaction: &TransactionDescription) -> Value {
    json!({
        "id": transaction.transactional_id,
        "number": transaction.number,
        "state": transaction.state.to_string(),
        "age_ms": transaction.age.as_millis(),
        "timeout_ms": transaction.timeout.as_millis(),
        "producer": transaction.producer.map(|producer| producer.id),
        "epoch": transaction.producer.map(|producer| producer.epoch),
        "owner": Some(&transaction.owner).filter(|owner| !owner.is_empty()),
    })
}
