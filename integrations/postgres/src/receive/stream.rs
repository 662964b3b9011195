//! Streaming one timeline under one writer epoch, in one task.
//!
//! ```text
//!   server ──► unsent ──► in flight ──► acknowledged
//!              └ written                └ flushed ──► status ──► server
//! ```
//!
//! No step waits for an append. While the log is slow, `unsent` fills up, reading stops, and status
//! messages continue.

use std::collections::VecDeque;
use std::future::poll_fn;
use std::pin::Pin;
use std::task::{Poll, ready};
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use futures_util::FutureExt as _;
use quipu_sdk::{AppendError, Environment, ProducerConfig};
use tokio::sync::watch;

use super::config::{Phase, Progress, ReceiveConfig};
use super::error::ReceiveError;
use crate::client::{Connection, ConnectionError, Response};
use crate::log::{MAX_PIECE_BYTES, PendingAppend, WalWriter};
use crate::report::with_sources;
use crate::wal::Lsn;
use crate::wire::{SenderMessage, StandbyStatus, WireError, postgres_time};

/// Size of `unsent` at which reading stops.
const MAX_UNSENT_BYTES: usize = 4 << 20;
/// Number of status intervals without an acknowledgement until the first warning.
const TICKS_TO_WARNING: u64 = 3;

/// Number of status intervals between two such warnings.
const TICKS_BETWEEN_WARNINGS: u64 = 30;

/// A replication stream, and its WAL that is not yet appended.
pub(super) struct Source {
    connection: Connection,
    /// WAL that was received, and not yet appended to the log.
    unsent: BytesMut,
    /// End of the received WAL.
    written: Lsn,
    /// End of the server's WAL, as it has last reported.
    server_end: Lsn,
    /// True if a status has to be sent: the server has asked for one, WAL was acknowledged, or the interval is over.
    wants_status: bool,
    /// True once the server has sent all WAL of the timeline.
    has_ended: bool,
}

impl Source {
    /// Wraps a connection that streams from `start` on.
    pub(super) fn new(connection: Connection, start: Lsn) -> Self {
        let unsent = BytesMut::new();
        Self { connection, unsent, written: start, server_end: start, wants_status: false, has_ended: false }
    }

    /// Removes the next `count` bytes from the stream. Returns fewer if the timeline ends before.
    pub(super) async fn take(&mut self, count: usize) -> Result<Bytes, ReceiveError> {
        while self.unsent.len() < count && !self.has_ended {
            self.receive().await?;
        }
        Ok(self.unsent.split_to(count.min(self.unsent.len())).freeze())
    }

    /// Returns the connection, which accepts a new command if the server has reported an error.
    pub(super) fn into_session(self) -> Connection {
        self.connection
    }

    fn is_readable(&self) -> bool {
        !self.has_ended && self.unsent.len() < MAX_UNSENT_BYTES
    }

    /// Waits for a message, and processes all that have arrived with it. Dropping the future loses nothing.
    async fn receive(&mut self) -> Result<(), ReceiveError> {
        let mut next = Some(self.connection.next().await?);
        while let Some(response) = next {
            match response {
                Response::CopyData(body) => self.on_message(SenderMessage::decode(body)?)?,
                Response::CopyDone => self.has_ended = true,
                // A server that shuts down completes the command without ending the copy.
                _ => return Err(WireError::Closed.into()),
            }
            next = if self.is_readable() { self.connection.buffered()? } else { None };
        }
        Ok(())
    }

    fn on_message(&mut self, message: SenderMessage) -> Result<(), ReceiveError> {
        match message {
            SenderMessage::Wal { start, .. } if start != self.written => {
                return Err(ReceiveError::Discontinuous { expected: self.written, actual: start });
            }
            SenderMessage::Wal { server_end, bytes, .. } => {
                self.unsent.extend_from_slice(&bytes);
                self.written = self.written.advance(bytes.len());
                self.server_end = server_end;
            }
            SenderMessage::Keepalive { server_end, wants_reply, .. } => {
                self.server_end = server_end;
                self.wants_status |= wants_reply;
            }
        }
        Ok(())
    }
}

/// Moves WAL from a server to the log, and acknowledgements back.
pub(super) struct Stream<'a> {
    source: Source,
    writer: WalWriter,
    /// The appends that are not yet acknowledged, oldest first.
    in_flight: VecDeque<PendingAppend>,
    /// End of the WAL that is acknowledged without a gap. Zero before the first acknowledgement.
    flushed: Lsn,
    /// Time for which the receiver has waited for a message of the server, in whole status intervals. Time during which
    /// it does not read is not counted.
    silence: Duration,
    /// Number of status intervals for which appends have waited without an acknowledgement.
    waited_ticks: u64,
    config: &'a ReceiveConfig,
    environment: &'a Environment,
    progress: &'a watch::Sender<Progress>,
}

impl<'a> Stream<'a> {
    pub(super) fn new(
        source: Source,
        writer: WalWriter,
        config: &'a ReceiveConfig,
        environment: &'a Environment,
        progress: &'a watch::Sender<Progress>,
    ) -> Self {
        let in_flight = VecDeque::new();
        let flushed = Lsn::ZERO;
        let silence = Duration::ZERO;
        Self { source, writer, in_flight, flushed, silence, waited_ticks: 0, config, environment, progress }
    }

    /// Returns once the timeline has ended, and all its WAL is in the log.
    pub(super) async fn run(mut self) -> Result<(), ReceiveError> {
        let clock = &self.environment.clock;
        let mut tick = clock.sleep(self.config.status_interval);
        // The description is appended even if the server is idle. Its acknowledgement causes the first
        // status with an LSN, which makes this a synchronous standby.
        self.append().await?;
        while !(self.source.has_ended && self.in_flight.is_empty()) {
            tokio::select! {
                biased;
                flushed = acknowledged(&mut self.in_flight) => self.on_flushed(flushed?)?,
                () = &mut tick => {
                    tick = clock.sleep(self.config.status_interval);
                    self.on_tick()?;
                }
                received = self.source.receive(), if self.source.is_readable() => {
                    received?;
                    self.silence = Duration::ZERO;
                }
            }
            if self.source.wants_status {
                self.source.wants_status = false;
                self.send_status().await?;
            }
            while self.may_append() {
                self.append().await?;
            }
            self.publish();
        }
        // The server releases the slot before it completes the command.
        let limit = self.config.server_timeout;
        clock
            .timeout(limit, self.source.connection.finish_copy())
            .await
            .map_err(|_| ConnectionError::Timeout(limit))??;
        Ok(())
    }

    /// Returns the status for the server, which releases commits up to the LSNs in it.
    fn status(&self) -> StandbyStatus {
        let durable = self.flushed;
        StandbyStatus {
            // Report only durable WAL as written. WAL that was merely received is in this process's memory, which is
            // too little even for `remote_write`.
            written: durable,
            flushed: durable,
            applied: if self.config.report_applied { durable } else { Lsn::ZERO },
            time: postgres_time(self.environment.clock.wall()),
            wants_reply: self.silence > self.config.server_timeout / 3,
        }
    }

    /// Returns true if the next append should start now. A record that is not full starts only while fewer appends than
    /// configured are in flight, so that more WAL can join it meanwhile. A full record may exceed that limit.
    fn may_append(&self) -> bool {
        let limit = match self.source.unsent.len() {
            0 => 0,
            1..MAX_PIECE_BYTES => self.config.in_flight.clamp(1, ProducerConfig::MAX_IN_FLIGHT),
            _ => ProducerConfig::MAX_IN_FLIGHT,
        };
        self.in_flight.len() < limit
    }

    async fn append(&mut self) -> Result<(), AppendError> {
        let pending = self.writer.append(&mut self.source.unsent).await?;
        self.in_flight.push_back(pending);
        Ok(())
    }

    fn on_flushed(&mut self, end: Lsn) -> Result<(), AppendError> {
        self.flushed = end;
        if self.waited_ticks >= TICKS_TO_WARNING {
            tracing::info!("Quipu acknowledges WAL again");
        }
        self.waited_ticks = 0;
        // Acknowledgements that arrived together share one status.
        while let Some(end) = acknowledged(&mut self.in_flight).now_or_never() {
            self.flushed = end?;
        }
        self.source.wants_status = true;
        Ok(())
    }

    /// Runs once in each status interval: requests a status, warns about slow appends, and fails if the server is
    /// silent.
    fn on_tick(&mut self) -> Result<(), ConnectionError> {
        if self.source.is_readable() {
            self.silence += self.config.status_interval;
        }
        if !self.in_flight.is_empty() {
            self.waited_ticks += 1;
        }
        if self.waited_ticks % TICKS_BETWEEN_WARNINGS == TICKS_TO_WARNING {
            let reason = self
                .writer
                .last_failure()
                .map_or("the log's leader does not answer".into(), |failure| with_sources(&failure));
            tracing::warn!("commits wait for Quipu: {reason}");
        }
        self.source.wants_status = true;
        let limit = self.config.server_timeout;
        if self.silence > limit { Err(ConnectionError::Timeout(limit)) } else { Ok(()) }
    }

    async fn send_status(&mut self) -> Result<(), ConnectionError> {
        let status = self.status();
        let limit = self.config.server_timeout;
        let send = self.source.connection.send_copy_data(|body| status.encode(body));
        self.environment.clock.timeout(limit, send).await.unwrap_or(Err(ConnectionError::Timeout(limit)))
    }

    /// Publishes the progress, from the first acknowledgement on.
    fn publish(&self) {
        if self.flushed == Lsn::ZERO {
            return;
        }
        self.progress.send_modify(|progress| {
            if progress.phase != Phase::Streaming || progress.flushed != self.flushed {
                progress.flushed_at = Some(self.environment.clock.wall());
            }
            progress.phase = Phase::Streaming;
            progress.timeline = Some(self.writer.position().timeline);
            progress.server_end = self.source.server_end.max(self.source.written);
            progress.written = self.source.written;
            progress.flushed = self.flushed;
        });
    }
}

/// Waits for the oldest append, removes it, and returns the end of its WAL. Later appends do not count
/// before it, so that the flushed LSN never passes a gap. Never completes if there is no append.
fn acknowledged(in_flight: &mut VecDeque<PendingAppend>) -> impl Future<Output = Result<Lsn, AppendError>> {
    poll_fn(|context| {
        let Some(oldest) = in_flight.front_mut() else { return Poll::Pending };
        let outcome = ready!(Pin::new(oldest).poll(context));
        in_flight.pop_front();
        Poll::Ready(outcome)
    })
}
