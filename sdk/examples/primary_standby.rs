//! A store with one primary and any number of standbys. It answers each line of its input, `set KEY VALUE`
//! or `get KEY`, with one line. docs/build/primary-standby.md explains it.
//!
//! The arguments are its name, and its session timeout in milliseconds:
//! `QUIPU_BOOTSTRAP=127.0.0.1:7001 cargo run --example primary_standby -- a 1000`
#![allow(clippy::print_stdout, clippy::disallowed_methods, reason = "an example, with a thread for its input")]

use std::collections::BTreeMap;
use std::io::{Read, stdin};
use std::pin::pin;
use std::time::Duration;

use quipu_sdk::{
    BoxError, Client, ClientConfig, Image, Leadership, LogConfig, LogName, Progress, ReadRecord, Replica, StateMachine,
    Writers, system,
};
use tokio::sync::mpsc::{self, Receiver};

#[tokio::main]
async fn main() -> Result<(), BoxError> {
    let arguments: Vec<String> = std::env::args().skip(1).collect();
    let [name, session_ms] = &arguments[..] else { return Err("expected the arguments NAME SESSION_MS".into()) };
    run(name, Duration::from_millis(session_ms.parse()?)).await
}

// ANCHOR: run
pub(crate) async fn run(name: &str, session_timeout: Duration) -> Result<(), BoxError> {
    let nodes = std::env::var("QUIPU_BOOTSTRAP").unwrap_or("127.0.0.1:7001".to_owned());
    let config = ClientConfig::new(nodes.split(',')).session_timeout(session_timeout);
    let client = Client::new(config, system::environment())?;
    let log: LogName = "store".parse()?;
    // Only the primary can append, so that its state includes every acknowledged write.
    let exclusive = LogConfig::default().writers(Writers::Exclusive);
    let replica = client.replica(&log, Store::default()).name(name).create_log(exclusive).start().await?;

    let (sender, requests) = mpsc::channel(1);
    std::thread::spawn(move || stdin().lines().map_while(Result::ok).try_for_each(|line| sender.blocking_send(line)));
    let outcome = tokio::select! {
        biased;
        interrupted = tokio::signal::ctrl_c() => interrupted.map_err(BoxError::from),
        outcome = serve(&replica, name, requests) => outcome,
    };
    // Resigns, so that a standby need not wait for the session's timeout.
    replica.close().await;
    println!("closed");
    outcome
}
// ANCHOR_END: run

// ANCHOR: serve
/// Alternates between standby and primary, until the input ends.
async fn serve(replica: &Replica<Store>, name: &str, mut requests: Receiver<String>) -> Result<(), BoxError> {
    while let Some(leadership) = stand_by(replica, name, &mut requests).await? {
        println!("primary: epoch {}", leadership.epoch());
        let reason = loop {
            let request = tokio::select! {
                reason = leadership.lost() => break reason,
                request = requests.recv() => request,
            };
            let Some(request) = request else { return Ok(()) };
            println!("{}", answer(&leadership, &request).await?);
        };
        println!("stepped down: {reason}");
    }
    Ok(())
}
// ANCHOR_END: serve

// ANCHOR: stand_by
/// Rejects requests and shows the progress, until this replica leads. Returns `None` if the input ends first.
async fn stand_by(
    replica: &Replica<Store>,
    name: &str,
    requests: &mut Receiver<String>,
) -> Result<Option<Leadership<Store>>, BoxError> {
    let mut campaign = pin!(replica.campaign(name));
    let mut reports = replica.progress();
    let mut shown = None;
    loop {
        let progress = reports.borrow_and_update().clone();
        // A live replica reports four times a second, even at the same offset.
        let live_at = if let Progress::Live { next, .. } = progress { Some(next) } else { None };
        if live_at.is_none() || live_at != shown {
            println!("standby: {progress}");
        }
        shown = live_at;
        tokio::select! {
            leadership = &mut campaign => return Ok(Some(leadership?)),
            changed = reports.changed() => changed?,
            request = requests.recv() => match request {
                Some(_) => println!("failed: not the primary"),
                None => return Ok(None),
            },
        }
    }
}
// ANCHOR_END: stand_by

// ANCHOR: answer
async fn answer(leadership: &Leadership<Store>, request: &str) -> Result<String, BoxError> {
    let words: Vec<&str> = request.split_whitespace().collect();
    Ok(match words[..] {
        ["set", key, value] => match leadership.propose(serde_json::to_vec(&(key, value))?).await {
            Ok(()) => "ok".to_owned(),
            Err(error) if error.has_no_side_effects() => format!("failed: {error}"),
            Err(error) => format!("unknown: {error}"),
        },
        ["get", key] => {
            let value = leadership.peek(|store| store.0.get(key).cloned()).await?;
            // After the read, and before the reply: the process may pause at any point.
            if leadership.may_answer() { format!("value: {value:?}") } else { "failed: try again".to_owned() }
        }
        _ => "failed: expected set KEY VALUE or get KEY".to_owned(),
    })
}
// ANCHOR_END: answer

#[derive(Default)]
struct Store(BTreeMap<String, String>);

impl StateMachine for Store {
    type Command = (String, String);
    type Output = ();

    fn empty(&self) -> Result<Self, BoxError> {
        Ok(Self::default())
    }

    fn decode(record: &ReadRecord) -> Result<Self::Command, BoxError> {
        Ok(serde_json::from_slice(record.value.as_deref().unwrap_or_default())?)
    }

    fn apply(&mut self, (key, value): Self::Command) {
        self.0.insert(key, value);
    }

    fn image(&self) -> Image {
        Image::new(self.0.clone(), |map, output| serde_json::to_writer(output, &map))
    }

    fn restore(&mut self, input: &mut dyn Read) -> Result<(), BoxError> {
        self.0 = serde_json::from_reader(input)?;
        Ok(())
    }
}
