//! Settings of a receiver, and the progress that it publishes.

use std::time::Duration;

use quipu_sdk::{LogName, Timestamp, WriterEpoch};

use crate::client::{Conninfo, SlotName};
use crate::wal::{Lsn, TimelineId};

/// Settings of a receiver.
#[derive(Clone, Debug)]
pub struct ReceiveConfig {
    /// The log. It is created if it is missing.
    pub log: LogName,
    /// The server.
    pub source: Conninfo,
    /// The replication slot. It is created if it is missing. It is also the name for `synchronous_standby_names`:
    /// a slot admits one connection, so no two receivers can acknowledge under one name. Default: `quipu`.
    pub slot: SlotName,
    /// Starts an empty log with a slot that exists, although that may belong to another log. Default: false.
    pub adopt_slot: bool,
    /// Name of this receiver in the log's writer description. Cut to 128 bytes. Default: `receive`.
    pub name: String,
    /// Replaces an active receiver instead of waiting for its end. Applies only until this receiver has first acquired
    /// the log. Default: false.
    pub take_over: bool,
    /// Accepts a server that was promoted without a fence, and abandons the log's WAL after that point. Applies only
    /// until the receiver has first streamed. Never overrides a fence. Default: false.
    pub force: bool,
    /// Reports flushed WAL as applied too, for `synchronous_commit = remote_apply`. Default: false.
    pub report_applied: bool,
    /// Most appends in flight, from 1 to 64. WAL that arrives meanwhile shares a record. Full records are
    /// sent beyond this limit, so that catching up is fast. Default: 2; more cost the nodes CPU time.
    pub in_flight: usize,
    /// Longest time between two status messages, and between two checks of the writer epoch. Default: 1 s.
    pub status_interval: Duration,
    /// Time without a response from the server after which the receiver connects again. Default: 30 s.
    pub server_timeout: Duration,
}

impl ReceiveConfig {
    /// Default of [`in_flight`](Self::in_flight).
    pub const IN_FLIGHT: usize = 2;

    /// Returns the default settings.
    pub fn new(log: LogName, source: Conninfo) -> Self {
        Self {
            log,
            source,
            slot: SlotName::default(),
            adopt_slot: false,
            name: "receive".to_owned(),
            take_over: false,
            force: false,
            report_applied: false,
            in_flight: Self::IN_FLIGHT,
            status_interval: Duration::from_secs(1),
            server_timeout: Duration::from_secs(30),
        }
    }
}

/// Activity of a receiver.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Phase {
    /// Connects to the log and the server, at first or after a failure.
    #[default]
    Connecting,
    /// Waits for another receiver to end.
    Waiting,
    /// Holds the writer epoch, and has appended under it.
    Streaming,
}

/// Progress of a receiver. The values of the last stream remain while it connects again.
/// `flushed <= written <= server_end`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Progress {
    /// The receiver's present activity.
    pub phase: Phase,
    /// The writer epoch that the receiver has last acquired for streaming.
    pub epoch: Option<WriterEpoch>,
    /// The timeline that it streams.
    pub timeline: Option<TimelineId>,
    /// End of the server's WAL, as last reported.
    pub server_end: Lsn,
    /// End of the received WAL.
    pub written: Lsn,
    /// End of the WAL that a majority has stored.
    pub flushed: Lsn,
    /// Time of the last acknowledgement.
    pub flushed_at: Option<Timestamp>,
    /// Number of attempts that have failed.
    pub failures: u64,
}
