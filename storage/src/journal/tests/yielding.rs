//! Tests of reads and commits on a volume whose budget they share. Time is simulated.

use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::mpsc::{Receiver, Sender, channel};
use std::time::Duration;

use quipu_fakes::TestClock;
use quipu_protocol::Index;
use quipu_protocol::environment::Clock;

use super::rig::{Memory, TestJournal, entries, entry, key, tiny};
use crate::disk::Lane;
use crate::journal::{Journal, MAX_FRAME_BYTES, ReadDone, ReadTicket, ReplicaKey};

/// Time that an operation takes while the volume has budget left.
const LATENCY: Duration = Duration::from_micros(500);
/// Time in which the volume earns the budget for a write or a sync. The appends use 40 % of the budget.
const WRITE_COST: Duration = Duration::from_micros(200);
const RUN_TIME: Duration = Duration::from_secs(3);
const READERS: usize = 8;

type ReadMethod = fn(&Journal, ReplicaKey, std::ops::Range<Index>, u64, ReadDone) -> Option<ReadTicket>;

/// A volume that serves operations in the order of their arrival, as far as its budget allows.
#[derive(Clone, Copy)]
struct Volume {
    /// Time in which it earns the budget for a read.
    read_cost: Duration,
    /// Longest time for which it saves unused budget.
    savings: Duration,
    /// Every 50th operation of a commit takes this much longer, with or without reads.
    hiccup: Duration,
}

/// Reads of 1 MiB at 125 MB/s.
const CLOUD: Volume =
    Volume { read_cost: Duration::from_millis(8), savings: Duration::from_millis(200), hiccup: Duration::ZERO };
/// Small reads, at 3,000 a second.
const SCATTERED: Volume = Volume { read_cost: Duration::from_micros(333), ..CLOUD };
const ROOMY: Volume = Volume { read_cost: Duration::from_micros(50), ..CLOUD };

/// One appender and some readers. Each begins its next call when the last one has ended.
struct Run {
    memory: Memory,
    journal: TestJournal,
    clock: Arc<TestClock>,
    volume: Volume,
    /// Moment at which the volume has earned the budget for all operations so far.
    paid_at: Duration,
    /// End and lane of each operation that the volume has received, in the order of their ends.
    running: VecDeque<(Duration, Lane)>,
    commit_operations: u32,
    /// Set by the journal when reads pause.
    has_paused: Arc<AtomicBool>,
    resume_at: Option<Duration>,
    /// Gets the number of entries of each read that has ended.
    read_ends: (Sender<usize>, Receiver<usize>),
    appends: u64,
    latencies: Vec<Duration>,
    reads: u32,
}

impl Run {
    fn on(volume: Volume) -> Self {
        let memory = Memory::new(1);
        let (journal, _) = memory.open(tiny(16 << 20));
        journal.append(key(1), entries(1, 0..1, 100)).wait().unwrap();
        Self {
            memory,
            journal,
            clock: Arc::new(TestClock::stopped()),
            volume,
            paid_at: Duration::ZERO,
            running: VecDeque::new(),
            commit_operations: 0,
            has_paused: Arc::default(),
            resume_at: None,
            read_ends: channel(),
            appends: 0,
            latencies: Vec::new(),
            reads: 0,
        }
    }

    fn yielding(self) -> Self {
        let has_paused = Arc::clone(&self.has_paused);
        let on_pause = Box::new(move || has_paused.store(true, Ordering::Relaxed));
        self.journal.0.yield_to_commits(self.clock.clone(), on_pause);
        self
    }

    /// Appends alone for a while, and then for [`RUN_TIME`] beside `readers` that use `method`.
    fn append_beside(mut self, readers: usize, method: ReadMethod) -> Self {
        self.memory.disk.hold();
        self.append_for(RUN_TIME / 4, method);
        self.latencies.clear();
        for _ in 0..readers {
            self.begin_read(method, key(1), 100);
        }
        self.append_for(RUN_TIME, method);
        self
    }

    fn append_for(&mut self, time: Duration, method: ReadMethod) {
        let end = self.clock.monotonic() + time;
        while self.clock.monotonic() < end {
            let began = self.clock.monotonic();
            let appended = self.journal.append(key(2), vec![entry(1, self.appends, 100)]);
            self.appends += 1;
            while appended.now().is_none() {
                self.step();
                while self.read_ends.1.try_recv().is_ok() {
                    self.reads += 1;
                    self.begin_read(method, key(1), 100);
                }
            }
            self.latencies.push(self.clock.monotonic() - began);
        }
    }

    fn begin_read(&self, method: ReadMethod, key: ReplicaKey, max_bytes: u64) {
        let ended = self.read_ends.0.clone();
        let done: ReadDone = Box::new(move |entries| ended.send(entries.unwrap().len()).unwrap_or(()));
        method(&self.journal.0, key, Index::new(0)..Index::new(100), max_bytes, done);
    }

    /// Lets the time pass until the next operation ends, or the reads are due to resume.
    fn step(&mut self) {
        while self.memory.disk.step(Lane::Background) {}
        if self.has_paused.swap(false, Ordering::Relaxed) && self.resume_at.is_none() {
            self.resume();
        }
        self.receive_operations();
        let next_end = self.running.front().map(|(end, _)| *end);
        if let Some(resume_at) = self.resume_at.filter(|at| next_end.is_none_or(|end| *at < end)) {
            self.clock.advance_to(resume_at);
            return self.resume();
        }
        let (end, lane) = self.running.pop_front().expect("waiting reads either run, or have a timer");
        self.clock.advance_to(end);
        assert!(self.memory.disk.step(lane));
    }

    fn resume(&mut self) {
        self.resume_at = self.journal.0.resume_reads().map(|pause| self.clock.monotonic() + pause);
    }

    /// Passes the submitted operations to the volume. A commit's sync begins only after its write.
    fn receive_operations(&mut self) {
        let count = |run: &Self, lane| run.running.iter().filter(|(_, running)| *running == lane).count();
        while count(self, Lane::Read) < self.memory.disk.waiting(Lane::Read) {
            self.receive(Lane::Read, self.volume.read_cost, LATENCY);
        }
        if count(self, Lane::Commit) == 0 && self.memory.disk.waiting(Lane::Commit) > 0 {
            self.commit_operations += 1;
            let hiccup = if self.commit_operations.is_multiple_of(50) { self.volume.hiccup } else { Duration::ZERO };
            self.receive(Lane::Commit, WRITE_COST, LATENCY + hiccup);
        }
    }

    fn receive(&mut self, lane: Lane, cost: Duration, latency: Duration) {
        let now = self.clock.monotonic();
        self.paid_at = self.paid_at.max(now.saturating_sub(self.volume.savings)) + cost;
        let end = self.paid_at.max(now + latency);
        let position = self.running.partition_point(|(other, _)| *other <= end);
        self.running.insert(position, (end, lane));
    }

    fn p99(&self) -> Duration {
        let mut sorted = self.latencies.clone();
        sorted.sort();
        sorted[sorted.len() * 99 / 100]
    }
}

#[test]
fn reads_of_history_take_only_the_budget_that_appends_leave() {
    let alone = Run::on(CLOUD).append_beside(0, Journal::read_for_client);
    let cases: [(Volume, ReadMethod); 2] =
        [(CLOUD, Journal::read_in_background), (SCATTERED, Journal::read_for_client)];
    for (volume, method) in cases {
        let unchecked = Run::on(volume).append_beside(READERS, method);
        assert!(unchecked.p99() > 2 * alone.p99(), "the volume is too fast for this test: {:?}", unchecked.p99());
        let reads_in_what_is_left = (RUN_TIME * 6 / 10).div_duration_f64(volume.read_cost);
        let run = Run::on(volume).yielding().append_beside(READERS, method);
        assert!(run.p99() <= 2 * alone.p99(), "the p99 is {:?}, and alone {:?}", run.p99(), alone.p99());
        assert!(run.latencies.len() * 10 > alone.latencies.len() * 9, "{} appends", run.latencies.len());
        assert!(f64::from(run.reads) > 0.9 * reads_in_what_is_left, "{} of {reads_in_what_is_left} reads", run.reads);
        assert!(run.journal.0.counters().read_pauses > 0);
    }
}

#[test]
fn reads_keep_their_speed_on_a_disk_with_room_even_if_its_commits_vary() {
    for hiccup in [Duration::ZERO, Duration::from_millis(10)] {
        let volume = Volume { hiccup, ..ROOMY };
        let unchecked = Run::on(volume).append_beside(READERS, Journal::read_for_client).reads;
        let reads = Run::on(volume).yielding().append_beside(READERS, Journal::read_for_client).reads;
        assert_eq!(reads, unchecked, "with hiccups of {hiccup:?}");
    }
}

#[test]
fn reads_of_history_continue_even_if_each_one_delays_a_commit() {
    let volume = Volume { read_cost: Duration::from_millis(50), savings: Duration::ZERO, ..CLOUD };
    let mut run = Run::on(volume).yielding().append_beside(READERS, Journal::read_for_client);
    assert!((10..20).contains(&run.reads), "{} reads", run.reads);

    // No further commit starts the reads that pause.
    let mut ended = 0;
    while ended < READERS {
        run.step();
        ended += run.read_ends.1.try_iter().count();
    }
}

#[test]
fn reads_that_commits_may_depend_on_never_pause() {
    let unchecked = Run::on(CLOUD).append_beside(READERS, Journal::read);
    let run = Run::on(CLOUD).yielding().append_beside(READERS, Journal::read);
    assert_eq!(run.reads, unchecked.reads);
}

#[test]
fn reads_of_history_are_small_while_the_disk_is_contended() {
    const ENTRY_BYTES: usize = 200_000;
    let run = Run::on(Volume { savings: Duration::ZERO, ..CLOUD });
    run.journal.append(key(3), entries(1, 0..10, ENTRY_BYTES)).wait().unwrap();
    let mut run = run.yielding().append_beside(1, Journal::read_for_client);
    let entries_of_next_read = |run: &mut Run| {
        run.read_ends = channel();
        run.begin_read(Journal::read_for_client, key(3), u64::MAX);
        loop {
            run.step();
            if let Ok(count) = run.read_ends.1.try_recv() {
                return count;
            }
        }
    };
    assert_eq!(entries_of_next_read(&mut run), MAX_FRAME_BYTES as usize / ENTRY_BYTES);
    run.journal.0.stop_yielding();
    assert_eq!(entries_of_next_read(&mut run), 10);
}
