//! Logs that do not last: created, used a little, deleted, and created again under the same name.
//!
//! ```text
//!   brief-3#0   create ─▶ append … ─▶ read all ─▶ delete ┐
//!                                    late appends, changes ┄┄▶ refused
//!   brief-3#1                              create ◀──────┘ ─▶ append …
//! ```
//!
//! In the history, each log with the name is a log of its own: a record that was meant for one and
//! is found in another was invented there. Only one client uses the name, so that it knows the
//! current log. It reads the contents of a log before it deletes it, and they are judged as its
//! only copy. A late call for a deleted log, by its id, would show in the next one: records would
//! be missing, or its writer epoch would be raised.

use std::collections::{BTreeMap, BTreeSet};

use quipu_protocol::LogId;
use quipu_protocol::batch::Record;
use quipu_sdk::{
    DeleteLogError, LogAlteration, LogConfig, LogName, LogRef, Offset, Producer, ProducerConfig, ReaderConfig,
};

use super::append::outcome;
use super::create::create;
use super::read::place;
use super::{Context, record};
use crate::environment::clock::now;
use crate::history::{AppendConditions, Call, Outcome};
use crate::violation::Violation;

/// Maximum time after which a failed call is repeated, in milliseconds.
const MAX_RETRY_DELAY_MS: u64 = 200;
/// Maximum number of appends to a log before it is deleted.
const MAX_APPENDS: u64 = 6;

/// Knowledge about logs that are deleted.
#[derive(Debug, Default)]
pub(crate) struct RecreatedLogs {
    /// Last log that was created under each name.
    current: BTreeMap<String, Current>,
    /// Contents of logs just before their deletion, by their names in the history.
    departed: BTreeMap<String, Vec<(u64, u64)>>,
    /// Ids of the deleted logs.
    gone: BTreeSet<LogId>,
}

/// Current log of a name, as far as known.
#[derive(Debug)]
struct Current {
    known_as: String,
    /// Its id, once it is known.
    id: Option<LogId>,
}

impl RecreatedLogs {
    /// Name in the history for the log of this name and id.
    pub(crate) fn known_as(&self, name: &str, id: LogId) -> String {
        match self.current.get(name) {
            None => name.to_owned(),
            Some(current) if current.id.is_none_or(|known| known == id) => current.known_as.clone(),
            // A repeated request created it, after the log that the client waited for was deleted.
            Some(_) => format!("{name}#{id}-of-nobody"),
        }
    }

    /// Contents of logs that were deleted, or about to be.
    pub(crate) const fn departed(&self) -> &BTreeMap<String, Vec<(u64, u64)>> {
        &self.departed
    }

    /// Ids of the deleted logs.
    pub(crate) const fn gone(&self) -> &BTreeSet<LogId> {
        &self.gone
    }

    /// Records the deletion of another log.
    pub(crate) fn add_gone(&mut self, log: LogId) {
        self.gone.insert(log);
    }
}

/// Returns true if the history uses this name for a log that does not last.
pub(crate) fn is_recreated(known_as: &str) -> bool {
    known_as.contains('#')
}

impl Context {
    fn recreated<T>(&self, look: impl FnOnce(&mut RecreatedLogs) -> T) -> T {
        look(&mut self.shared.recreated.lock())
    }
}

pub(super) async fn run(context: Context, replicas: u32, pause_ms: u64) {
    let name: LogName = context.shared.counters.recreated_log().parse().expect("a good name");
    for generation in 0.. {
        let log = Log { context: &context, name: &name, known_as: format!("{name}#{generation}") };
        if log.live(replicas, pause_ms).await.is_none() {
            return;
        }
        context.shared.recorder.mark(now(), "log-deleted");
    }
}

/// One of the logs that have a name, one after the other.
struct Log<'a> {
    context: &'a Context,
    name: &'a LogName,
    known_as: String,
}

impl Log<'_> {
    /// Uses the log from its creation to its deletion. Returns `None` if the work ends before.
    async fn live(&self, replicas: u32, pause_ms: u64) -> Option<()> {
        let config = LogConfig::default().replicas(replicas);
        let is_now = |id| Current { known_as: self.known_as.clone(), id };
        self.next_step(pause_ms).await?;
        self.context.recreated(|recreated| recreated.current.insert(self.name.to_string(), is_now(None)));
        let id = loop {
            if let Some(id) = create(self.context, self.name, &self.known_as, config).await {
                break id;
            }
            self.next_step(pause_ms).await?;
        };
        self.context.recreated(|recreated| recreated.current.insert(self.name.to_string(), is_now(Some(id))));
        let producer = self.context.client.producer(self.name, ProducerConfig::default()).expect("a good one");
        let number = self.context.shared.counters.producer();
        // A producer stays with the first log that it reaches.
        let mut means_it = false;
        for _ in 0..self.context.below(MAX_APPENDS) {
            self.next_step(pause_ms).await?;
            means_it |= append(self.context, &self.known_as, &producer, number).await;
        }
        let held = loop {
            self.next_step(pause_ms).await?;
            if let Some(held) = self.read(id).await {
                break held;
            }
        };
        self.is_nobodys(id).await;
        self.context.recreated(|recreated| recreated.departed.insert(self.known_as.clone(), held));
        if means_it && self.context.below(2) == 0 {
            let context = self.context.clone();
            let known_as = self.known_as.clone();
            let producer = producer.clone();
            let meanwhile = async move {
                for _ in 0..MAX_APPENDS {
                    late_append(&context, &known_as, id, &producer, number).await;
                }
            };
            self.context.spawn(meanwhile).detach();
        }
        self.delete(id).await;
        self.context.recreated(|recreated| recreated.gone.insert(id));
        // Late calls for this log, when the next one may already exist.
        let context = self.context.clone();
        let known_as = self.known_as.clone();
        if means_it {
            let late = async move { late_append(&context, &known_as, id, &producer, number).await };
            self.context.spawn(late).detach();
        }
        let context = self.context.clone();
        let name = self.name.clone();
        let late = async move { late_change(&context, &name, id, pause_ms).await };
        self.context.spawn(late).detach();
        Some(())
    }

    /// Checks that no client has acquired the log: only a call for another log can have done that.
    async fn is_nobodys(&self, id: LogId) {
        let Ok(writer) = self.context.client.describe_writer(LogRef::new(self.name, id)).await else { return };
        if writer.epoch.get() > 0 {
            let details = format!("the writer of {} is {:?}, which acquired another log", self.known_as, writer.holder);
            let violation = Violation::new("late-calls-keep-to-their-log", details);
            self.context.shared.recorder.violated(now(), violation, None);
        }
    }

    async fn next_step(&self, pause_ms: u64) -> Option<()> {
        self.context.pause(pause_ms).await;
        self.context.is_working().then_some(())
    }

    /// Reads all records of the log, if possible. A node that does not know of it yet may still
    /// serve the previous log of that name.
    async fn read(&self, id: LogId) -> Option<Vec<(u64, u64)>> {
        let mut reader = self.context.client.reader(self.name, ReaderConfig::default()).expect("a good one");
        let operation = self.context.invoke(&self.known_as, Call::Read { from: 0, max: u64::MAX, local: false });
        let mut records = Vec::new();
        loop {
            match reader.next().await {
                Ok(Some(record)) => records.push(place(self.context, &record)),
                Ok(None) if reader.log_id() != Some(id) => {
                    let why = "the log that had the name before answered".to_owned();
                    self.context.complete(operation, Outcome::Failed { why });
                    return None;
                }
                Ok(None) => {
                    self.context.complete(operation, Outcome::Read { records: records.clone() });
                    return Some(records);
                }
                Err(error) => {
                    self.context.complete(operation, Outcome::Failed { why: error.to_string() });
                    return None;
                }
            }
        }
    }

    /// Deletes the log, with as many requests as it takes. No other client creates a log of this
    /// name.
    async fn delete(&self, id: LogId) {
        let operation = self.context.invoke(&self.known_as, Call::Delete);
        loop {
            match self.context.client.delete_log(LogRef::new(self.name, id)).await {
                // A repeated request may have created another log.
                Ok(_) | Err(DeleteLogError::UnknownLog { .. }) => break,
                Err(_) => self.context.pause(MAX_RETRY_DELAY_MS).await,
            }
        }
        self.context.complete(operation, Outcome::Deleted);
    }
}

/// Appends. Returns true if that was acknowledged.
async fn append(context: &Context, known_as: &str, producer: &Producer, number: u64) -> bool {
    let (operation, records) = invoke(context, known_as, number);
    let answer = outcome(producer.append(records).await);
    let landed = matches!(answer, Outcome::Appended { .. });
    context.complete(operation, answer);
    landed
}

/// Appends to a log during or after its deletion. Replicas that do not know of that yet may acknowledge
/// the records, which disappear with the log. The next log of that name must not have them.
async fn late_append(context: &Context, known_as: &str, id: LogId, producer: &Producer, number: u64) {
    let (operation, records) = invoke(context, known_as, number);
    let answer = match outcome(producer.append(records).await) {
        Outcome::Appended { .. } => {
            if context.recreated(|recreated| recreated.gone.contains(&id)) {
                context.shared.recorder.mark(now(), "deleted-log-accepted-an-append");
            }
            Outcome::Unknown { why: "a log that was deleted took it".to_owned() }
        }
        other => other,
    };
    context.complete(operation, answer);
}

/// Changes a deleted log, mostly when the next one of its name exists. Replicas may not know of the
/// deletion yet; the next log must not change.
async fn late_change(context: &Context, name: &LogName, id: LogId, pause_ms: u64) {
    context.pause(pause_ms * 8).await;
    let client = &context.client;
    let meant = LogRef::new(name, id);
    let refused = match context.below(4) {
        0 => client.trim_past_holds(meant, Offset::new(u64::MAX)).await.is_err(),
        1 => client.acquire_writer(meant, "somebody who is late").await.is_err(),
        2 => {
            let change = LogAlteration::default().retention_bytes(1);
            client.alter_log(meant, change).await.is_err()
        }
        _ => client.delete_log(meant).await.is_err(),
    };
    if refused {
        context.shared.recorder.mark(now(), "late-change-refused");
    }
}

fn invoke(context: &Context, known_as: &str, producer: u64) -> (u64, Vec<Record>) {
    let values = context.shared.counters.values(1 + context.below(3));
    let records = values.iter().map(|value| record(*value, 0)).collect();
    (context.invoke(known_as, Call::Append { producer, values, conditions: AppendConditions::default() }), records)
}
