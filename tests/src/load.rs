//! A producer and a following reader of one log, which tolerate no error of the SDK.
//!
//! The log has no other producer. Record `n` is therefore expected at offset `n`.

use std::collections::VecDeque;
use std::time::Duration;

use quipu_protocol::environment::Task;
use quipu_protocol::{LogName, Offset};
use quipu_sdk::{Client, Producer, ProducerConfig, Reader, ReaderConfig, system};
use tokio::sync::watch;

use crate::appender::payload;
use crate::pace::Pace;
use crate::{Ledger, TIMEOUT};

/// Appends in flight at a time. Few, so that commands and nodes get their share of the machine.
const IN_FLIGHT: usize = 4;
/// Time between two bursts of that many appends, while no test waits for them.
const REST: Duration = Duration::from_millis(200);
/// Records that show that the load continues.
const STEP: u64 = 50;

/// Load in the background. Dropping it ends its tasks.
pub struct Load {
    log: LogName,
    pace: Pace,
    progress: watch::Sender<Progress>,
    _tasks: [Task; 2],
}

#[derive(Clone, Debug, Default)]
struct Progress {
    acknowledged: u64,
    read: u64,
    /// Longest times between two acknowledgements, and between two records that were read.
    append_stall: Stall,
    read_stall: Stall,
    is_stopping: bool,
    /// True once no append is in flight any more.
    has_stopped: bool,
    /// The first error or wrong record.
    failure: Option<String>,
}

#[derive(Clone, Debug, Default)]
struct Stall {
    last: Option<Duration>,
    longest: Duration,
}

impl Stall {
    fn end(&mut self, now: Duration) {
        self.longest = self.longest.max(now - self.last.replace(now).unwrap_or(now));
    }
}

impl Load {
    /// Appends to the empty `log` through `writer`, and follows it through `reader`.
    pub fn start(log: &LogName, writer: &Client, reader: &Client) -> Self {
        let producer = writer.producer(log, ProducerConfig::default().batch_records(1));
        let reader = reader.reader(log, ReaderConfig::default().follow(true));
        let progress = watch::Sender::new(Progress::default());
        let pace = Pace::resting_for(REST);
        let tasks = [
            spawn(&progress, append(producer.expect("a producer"), log.clone(), pace.clone(), progress.clone())),
            spawn(&progress, follow(reader.expect("a reader"), log.clone(), progress.clone())),
        ];
        Self { log: log.clone(), pace, progress, _tasks: tasks }
    }

    /// Waits until further records are acknowledged and read.
    ///
    /// # Panics
    /// After any error or wrong record since the start.
    pub async fn continues(&self) {
        let goal = self.progress.borrow().acknowledged + STEP;
        self.reaches(|now| now.acknowledged >= goal && now.read >= goal).await;
    }

    /// Stops appending, waits until every record is acknowledged and read, and returns the ledger.
    /// Prints the longest stalls, which `--show-output` shows. They include rests, unless `QUIPU_FULL_LOAD` is set.
    ///
    /// # Panics
    /// See [`Self::continues`].
    #[expect(clippy::print_stdout, reason = "times are reported, and never asserted")]
    pub async fn stop(self) -> Ledger {
        self.progress.send_modify(|now| now.is_stopping = true);
        let last = self.reaches(|now| now.has_stopped && now.read >= now.acknowledged).await;
        assert_eq!(last.read, last.acknowledged, "{}: records that were read, and acknowledged", self.log);
        println!("longest stall: appends {:.0?}, reads {:.0?}", last.append_stall.longest, last.read_stall.longest);
        let acknowledged = (0..last.acknowledged).map(|n| (Offset::new(n), payload(&self.log, n))).collect();
        Ledger { acknowledged, unknown: Vec::new() }
    }

    async fn reaches(&self, is_reached: impl Fn(&Progress) -> bool) -> Progress {
        let mut progress = self.progress.subscribe();
        let reaching = async { progress.wait_for(|now| now.failure.is_some() || is_reached(now)).await.is_ok() };
        let in_time = self.pace.at_full_speed(tokio::time::timeout(TIMEOUT, reaching)).await.is_ok();
        let now = self.progress.borrow().clone();
        assert!(now.failure.is_none(), "the load on {} has failed: {now:?}", self.log);
        assert!(in_time, "the load on {} is stuck after {TIMEOUT:?}: {now:?}", self.log);
        now
    }
}

fn spawn(progress: &watch::Sender<Progress>, work: impl Future<Output = Result<(), String>> + Send + 'static) -> Task {
    let progress = progress.clone();
    let run = async move {
        if let Err(failure) = work.await {
            progress.send_modify(|now| now.failure = now.failure.take().or(Some(failure)));
        }
    };
    system::environment().tasks.spawn("load", Box::pin(run))
}

async fn append(producer: Producer, log: LogName, pace: Pace, progress: watch::Sender<Progress>) -> Result<(), String> {
    let clock = system::environment().clock;
    let (mut in_flight, mut sent) = (VecDeque::new(), 0_u64);
    loop {
        let is_stopping = progress.borrow().is_stopping;
        while !is_stopping && in_flight.len() < IN_FLIGHT {
            let delivery = producer.send(producer.record(payload(&log, sent))).await;
            in_flight.push_back((sent, delivery.map_err(|error| format!("sending record {sent}: {error:?}"))?));
            sent += 1;
        }
        let Some((number, delivery)) = in_flight.pop_front() else { break };
        let offset = delivery.await.map_err(|error| format!("appending record {number}: {error:?}"))?;
        if offset.get() != number {
            return Err(format!("record {number} was acknowledged at offset {offset}"));
        }
        progress.send_modify(|now| {
            now.acknowledged += 1;
            now.append_stall.end(clock.monotonic());
        });
        if (number + 1).is_multiple_of(IN_FLIGHT as u64) {
            pace.end_burst().await;
        }
    }
    progress.send_modify(|now| now.has_stopped = true);
    Ok(())
}

async fn follow(mut reader: Reader, log: LogName, progress: watch::Sender<Progress>) -> Result<(), String> {
    let clock = system::environment().clock;
    let mut number = 0;
    while let Some(record) = reader.next().await.map_err(|error| format!("reading record {number}: {error:?}"))? {
        if record.offset.get() != number || record.value != Some(payload(&log, number)) {
            return Err(format!("expected record {number}, and read {record:?}"));
        }
        number += 1;
        progress.send_modify(|now| {
            now.read = number;
            now.read_stall.end(clock.monotonic());
        });
    }
    Err(format!("the following reader has ended before record {number}"))
}
