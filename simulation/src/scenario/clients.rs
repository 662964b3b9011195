//! Clients and their jobs, and the drawing of the jobs that every scenario has.

use std::time::Duration;

use rand::RngExt as _;
use rand::rngs::StdRng;
use rand::seq::IndexedRandom as _;
use serde::{Deserialize, Serialize};

use super::{KafkaRole, replicas};

/// Jobs of one client, which run at the same time.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ClientPlan {
    /// Its jobs.
    pub jobs: Vec<Job>,
}

/// Options of a program with a replicated state machine.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ReplicaPlan {
    /// Session timeout of its client, in milliseconds.
    pub session_ms: u64,
    /// Rate of its monotonic clock, in thousandths of the nodes' rate.
    pub clock_permille: u32,
    /// True if the committed state survives restarts.
    pub on_disk: bool,
    /// Number of records after which a checkpoint is due.
    pub checkpoint_records: u64,
    /// Longest pause between two steps, in milliseconds.
    pub pause_ms: u64,
}

impl ReplicaPlan {
    pub(crate) const fn session_timeout(self) -> Duration {
        Duration::from_millis(self.session_ms)
    }
}

/// Options of receivers of PostgreSQL's WAL, and of their primary.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct WalPlan {
    /// WAL that the primary has at the beginning, in bytes.
    pub backlog_bytes: u64,
    /// Most appends in flight.
    pub in_flight: usize,
    /// Longest pause between two bursts of WAL, in milliseconds.
    pub pause_ms: u64,
    /// Longest time until a receiver is killed, in milliseconds.
    pub life_ms: u64,
}

/// Settings of the work queues of a run, and of their log.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct QueuePlan {
    /// Number of the log's replicas.
    pub replicas: u32,
    /// Number of queues.
    pub queues: usize,
    /// Time for which a job is locked, in milliseconds.
    pub lock_ms: u64,
    /// Number of deliveries after which a job becomes a dead letter.
    pub max_attempts: u32,
    /// Maximum number of jobs that a queue has delivered and not finished.
    pub max_unfinished: u32,
    /// True if the queues hold their unfinished records.
    pub holds: bool,
    /// True if the log is trimmed behind the finished jobs.
    pub trims: bool,
    /// True if retention deletes nearly all records that are not held.
    pub has_retention: bool,
}

/// The work of a client of queues.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum QueueRole {
    /// Appends jobs.
    Producer,
    /// Appends jobs in transactions, and aborts some of these.
    TransactionalProducer,
    /// Runs one worker after the other.
    Worker {
        /// Position of the queue.
        queue: usize,
        /// Maximum number of jobs that are locked for a worker at a time.
        prefetch: u32,
    },
    /// Sends dead letters back.
    Operator {
        /// Position of the queue.
        queue: usize,
    },
}

impl ClientPlan {
    /// Options of its replicated state machine, if it has one.
    pub(crate) fn replica(&self) -> Option<ReplicaPlan> {
        self.jobs.iter().find_map(|job| if let Job::Replica { plan, .. } = job { Some(*plan) } else { None })
    }
}

/// Work that a client repeats while faults strike.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Job {
    /// Runs a process of a user's program.
    Program {
        /// Earliest time of each step since the run began, in microseconds. Its fraction of a second seeds its choices.
        steps_us: Vec<u64>,
    },
    /// Appends batches.
    Append {
        /// Index of the log in the scenario.
        log: usize,
        /// Maximum number of records in a batch.
        batch_records: u64,
        /// Maximum size of a value, in bytes.
        value_bytes: usize,
        /// Number of appends in progress at a time.
        in_flight: usize,
        /// Longest pause between two appends, in milliseconds.
        pause_ms: u64,
        /// Time after which an append's outcome is unknown, in milliseconds.
        delivery_timeout_ms: u64,
        /// True if retries are deduplicated.
        idempotent: bool,
        /// Compression: 0 none, 1 lz4, 2 zstd, 3 gzip, 4 snappy.
        compression: u8,
    },
    /// Reads a few records at a time, anywhere.
    Read {
        /// Index of the log in the scenario.
        log: usize,
        /// Maximum number of records at a time.
        max_records: u64,
        /// True to read from any replica.
        local: bool,
        /// Longest pause between two reads, in milliseconds.
        pause_ms: u64,
    },
    /// Follows a log from its start.
    Tail {
        /// Index of the log in the scenario.
        log: usize,
        /// True to read from any replica.
        local: bool,
    },
    /// Reads the end offset of a log.
    End {
        /// Index of the log in the scenario.
        log: usize,
        /// Longest pause between two questions, in milliseconds.
        pause_ms: u64,
    },
    /// Uploads, lists and deletes checkpoints.
    Checkpoints {
        /// Position of the log.
        log: usize,
        /// Number of checkpoints that the log keeps.
        keep: u32,
        /// Longest pause between two uploads, in milliseconds.
        pause_ms: u64,
    },
    /// Brings a state up to date with resync sessions.
    Resync {
        /// Position of the log.
        log: usize,
        /// Longest pause between two sessions, in milliseconds.
        pause_ms: u64,
    },
    /// Runs a replicated state machine, and competes with others for its leadership.
    Replica {
        /// Index of the log in the scenario.
        log: usize,
        /// Its options.
        plan: ReplicaPlan,
    },
    /// Holds records with a cursor, and reads them.
    Hold {
        /// Index of the log in the scenario.
        log: usize,
        /// Longest pause between two steps, in milliseconds.
        pause_ms: u64,
    },
    /// Requests barriers, reads any replica after them, and asks replicas for their age.
    Barrier {
        /// Index of the log in the scenario.
        log: usize,
        /// Longest pause between two steps, in milliseconds.
        pause_ms: u64,
    },
    /// Requests barriers from every node, so that a deposed leader is still asked when the SDK has moved on.
    BarrierAtEachNode {
        /// Index of the log in the scenario.
        log: usize,
        /// Longest pause between two requests to a node, in milliseconds.
        pause_ms: u64,
    },
    /// Sends each append several times, through several nodes, with the same producer and sequence.
    Repeat {
        /// Index of the log in the scenario.
        log: usize,
        /// Longest pause between two appends, in milliseconds.
        pause_ms: u64,
    },
    /// Lets appends arrive again, or for the first time, when they must not land any more.
    Late {
        /// Index of the log in the scenario.
        log: usize,
        /// Longest pause between two appends, in milliseconds.
        pause_ms: u64,
    },
    /// Reads a log, and trims what it has read.
    Trim {
        /// Index of the log in the scenario.
        log: usize,
        /// Maximum number of the records it has read that a trim keeps.
        keep: u64,
        /// Longest pause between two trims, in milliseconds.
        pause_ms: u64,
    },
    /// Reads everything, and remembers it for the time when the log has removed it.
    Remember {
        /// Index of the log in the scenario.
        log: usize,
        /// Longest pause between two looks, in milliseconds.
        pause_ms: u64,
    },
    /// Competes with others for a log's writer epoch, and appends under it.
    Fight {
        /// Index of the log in the scenario.
        log: usize,
        /// Longest pause between two appends, in milliseconds.
        pause_ms: u64,
    },
    /// Moves a cursor of its own.
    Cursors {
        /// Index of the log in the scenario.
        log: usize,
        /// Longest pause between two steps, in milliseconds.
        pause_ms: u64,
    },
    /// Copies records of a log to another one, each once, in competition with others.
    Pipeline {
        /// Index of the source log in the scenario.
        from: usize,
        /// Index of the target log in the scenario.
        log: usize,
        /// Longest pause between two appends, in milliseconds.
        pause_ms: u64,
    },
    /// Reads as a member of a reader group, and leaves, vanishes or sleeps.
    Group {
        /// Number of the group.
        group: usize,
        /// Longest pause between two reads, in milliseconds.
        pause_ms: u64,
    },
    /// Appends to, reads, holds, trims and backs up a log with an archive, and deletes it at the end.
    Archive {
        /// True for the object store, and false for key compaction.
        is_tiered: bool,
        /// Number of keys.
        keys: u64,
        /// True if the log is trimmed.
        trims: bool,
    },
    /// Creates a log, uses it a little, deletes it, and begins again under the same name.
    Recreate {
        /// Number of replicas.
        replicas: u32,
        /// Longest pause between two steps, in milliseconds.
        pause_ms: u64,
    },
    /// Creates logs at once, and appends to one of them now and then.
    Visit {
        /// Number of logs.
        logs: u64,
        /// Number of replicas.
        replicas: u32,
        /// Longest pause between two appends, in milliseconds.
        pause_ms: u64,
        /// Duration of the job, in milliseconds.
        lasts_ms: u64,
    },
    /// Changes users and their permissions, while these and strangers use a log.
    Access {
        /// Index of the log in the scenario.
        log: usize,
        /// Longest pause between two changes, in milliseconds.
        pause_ms: u64,
    },
    /// Revokes the keys that rotations have replaced.
    RevokeKeys,
    /// Drains and removes nodes, moves logs, and changes the policy.
    Operate {
        /// Longest pause between two requests, in milliseconds.
        pause_ms: u64,
        /// Time of the run at which it stops, in milliseconds.
        until_ms: u64,
    },
    /// Gives the first log three replicas and one in turn, and chooses the replica that stays at random.
    Resize {
        /// Time after which it changes nothing more.
        until_ms: u64,
    },
    /// Runs receivers of PostgreSQL's WAL, and kills them.
    Receive {
        /// Index of the log in the scenario.
        log: usize,
        /// Their options.
        plan: WalPlan,
    },
    /// Fences the primary of these receivers, and starts one on the next timeline.
    Promote {
        /// Index of the log in the scenario.
        log: usize,
        /// Time until it begins, in milliseconds.
        after_ms: u64,
    },
    /// Runs and reads transactions of both protocols on a topic, and deletes it at the end.
    Transactions {
        /// False for key compaction; `None` without an archive.
        is_tiered: Option<bool>,
    },
    /// Uses the work queues of a log that it creates.
    Queue {
        /// Their settings, which are the same for all such jobs.
        plan: QueuePlan,
        /// Its work.
        role: QueueRole,
    },
    /// Uses Kafka's protocol.
    Kafka {
        /// Its work.
        role: KafkaRole,
        /// Longest pause between two steps, in milliseconds.
        pause_ms: u64,
    },
    /// Creates logs.
    Create {
        /// Number of logs.
        logs: u64,
        /// Number of replicas.
        replicas: u32,
        /// Longest pause between two of them, in milliseconds.
        pause_ms: u64,
    },
}

pub(super) fn client(chance: &mut StdRng, logs: usize, nodes: u64) -> ClientPlan {
    // Every client appends, whatever else it does.
    let mut jobs = vec![append(chance, logs)];
    for _ in 0..chance.random_range(2..=4) {
        jobs.push(job(chance, logs, nodes));
    }
    ClientPlan { jobs }
}

fn append(chance: &mut StdRng, logs: usize) -> Job {
    Job::Append {
        log: chance.random_range(0..logs),
        batch_records: *[1, 1, 3, 10, 50].choose(chance).expect("not empty"),
        value_bytes: *[16, 16, 200, 2_000, 20_000].choose(chance).expect("not empty"),
        in_flight: *[1, 1, 4, 16].choose(chance).expect("not empty"),
        pause_ms: *[5, 20, 50, 200].choose(chance).expect("not empty"),
        delivery_timeout_ms: *[300, 1_000, 3_000, 10_000].choose(chance).expect("not empty"),
        idempotent: chance.random_range(0..5) > 0,
        compression: *[0, 0, 0, 1, 2, 3, 4].choose(chance).expect("not empty"),
    }
}

fn job(chance: &mut StdRng, logs: usize, nodes: u64) -> Job {
    let log = chance.random_range(0..logs);
    let pause_ms = *[20, 50, 200, 500].choose(chance).expect("not empty");
    match chance.random_range(0..9) {
        0 | 1 => append(chance, logs),
        2 | 3 => Job::Read { log, max_records: chance.random_range(1..=40), local: chance.random(), pause_ms },
        4 | 5 => Job::Tail { log, local: chance.random() },
        6 => Job::End { log, pause_ms },
        7 => Job::Repeat { log, pause_ms },
        _ => Job::Create { logs: chance.random_range(1..=3), replicas: replicas(chance, nodes), pause_ms: 1_000 },
    }
}
