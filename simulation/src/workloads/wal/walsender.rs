//! A scripted primary: as much of PostgreSQL's walsender as a receiver uses, over connections in memory.
//!
//! Each connection is a task on the receiver's host. The primary writes WAL while a connection streams.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use bytes::{BufMut as _, Bytes};
use quipu_postgres::wal::{Lsn, TimelineId};
use quipu_postgres::wire::{Fields, Frame, SenderMessage, ServerError, StandbyStatus, Wire, WireError};
use quipu_protocol::environment::{BoxFuture, Connection, Listener, Network};
use tokio::sync::Notify;

use crate::checkers::wal::FIRST_LSN;
use crate::environment::clock::now;
use crate::workloads::Context;

const SYSTEM: &str = "7000000000000000022";
/// Capacity of a connection in each direction.
const BUFFER_BYTES: usize = 64 << 10;
/// Largest message from a receiver.
const MAX_BODY_BYTES: usize = 1 << 10;
/// Largest piece of WAL, as in PostgreSQL.
const MAX_PIECE_BYTES: u64 = 128 << 10;
/// Longest delay of a response, and between the pieces of a burst, in milliseconds.
const DELAY_MS: u64 = 8;
/// A connection breaks after one piece in this many.
const ONE_IN_BROKEN: u64 = 50;
/// Longest time for which a receiver does not notice that, in milliseconds.
const UNNOTICED_MS: u64 = 600;

/// The primary on one timeline, as the network of a receiver.
#[derive(Clone)]
pub(super) struct Walsender {
    pub(super) context: Context,
    pub(super) timeline: TimelineId,
    /// Longest pause between two bursts of WAL, in milliseconds.
    pub(super) pause_ms: u64,
    /// Notified of each report beyond all earlier ones.
    pub(super) reports: Arc<Notify>,
}

/// Releases the slot when it is dropped.
struct SlotInUse<'a>(&'a Walsender);

impl Drop for SlotInUse<'_> {
    fn drop(&mut self) {
        self.0.context.database(|database| database.primary(self.0.timeline).is_slot_in_use = false);
    }
}

impl Network for Walsender {
    fn connect<'a>(&'a self, _address: &'a str) -> BoxFuture<'a, io::Result<Box<dyn Connection>>> {
        Box::pin(async move {
            let (near, far) = tokio::io::duplex(BUFFER_BYTES);
            let walsender = self.clone();
            let wire = Wire::new(Box::new(far), MAX_BODY_BYTES);
            let serve = async move {
                if let Err(error) = walsender.serve(wire).await {
                    tracing::debug!(%error, "a walsender has ended");
                }
            };
            // The task ends with the connection.
            self.context.spawn(serve).detach();
            Ok(Box::new(near) as Box<dyn Connection>)
        })
    }

    fn listen<'a>(&'a self, _address: &'a str) -> BoxFuture<'a, io::Result<Box<dyn Listener>>> {
        Box::pin(std::future::ready(Err(io::Error::from(io::ErrorKind::Unsupported))))
    }
}

impl Walsender {
    async fn serve(&self, mut wire: Wire) -> Result<(), WireError> {
        wire.receive_startup().await?;
        wire.queue(b'R', |body| body.put_u32(0));
        wire.queue(b'S', |body| body.put_slice(b"server_version\x0015.18\x00"));
        loop {
            wire.queue(b'Z', |body| body.put_u8(b'I'));
            self.sleep_up_to(DELAY_MS).await;
            wire.flush().await?;
            let frame = wire.receive().await?;
            if frame.kind != b'Q' {
                return Err(frame.unexpected("a session"));
            }
            let command = Fields::new(frame.body).string()?;
            if let Some(from) = self.execute(&command, &mut wire) {
                let slot = SlotInUse(self);
                self.stream(&mut wire, from).await?;
                // The slot is free for a twin, while the receiver's appends may still arrive.
                drop(slot);
                self.sleep_up_to(UNNOTICED_MS).await;
                return Ok(());
            }
        }
    }

    /// Queues the response to a command. Returns the start of a stream if it has taken the slot.
    fn execute(&self, command: &str, wire: &mut Wire) -> Option<Lsn> {
        let timeline = self.timeline;
        let words = command.split(' ').collect::<Vec<&str>>();
        self.context.database(|database| {
            let switch = database.history.switch();
            let primary = database.primary(timeline);
            match (words.as_slice(), switch) {
                (["IDENTIFY_SYSTEM"], _) => {
                    queue_row(wire, &[SYSTEM, &timeline.to_string(), &primary.end.to_string(), ""]);
                }
                (["SHOW", "wal_segment_size"], _) => queue_row(wire, &["1MB"]),
                (["TIMELINE_HISTORY", "2"], Some(switch)) => {
                    queue_row(wire, &["00000002.history", &format!("1\t{switch}\tno recovery target specified\n")]);
                }
                (["READ_REPLICATION_SLOT", _], _) if primary.has_slot => {
                    queue_row(wire, &["physical", &FIRST_LSN.to_string(), "1"]);
                }
                (["READ_REPLICATION_SLOT", _], _) => queue_row(wire, &["", "", ""]),
                (["CREATE_REPLICATION_SLOT", ..], _) if primary.has_slot => {
                    queue_error(wire, ServerError::DUPLICATE_OBJECT, "the slot exists");
                }
                (["CREATE_REPLICATION_SLOT", ..], _) => {
                    primary.has_slot = true;
                    queue_row(wire, &["quipu", "0/0", "", ""]);
                }
                (["START_REPLICATION", ..], _) if primary.is_slot_in_use => {
                    self.context.shared.recorder.mark(now(), "wal-slot-in-use");
                    queue_error(wire, ServerError::OBJECT_IN_USE, "the slot is active");
                }
                (["START_REPLICATION", "SLOT", _, "PHYSICAL", from, "TIMELINE", _], _) => {
                    let from = from.parse::<Lsn>().ok().filter(|from| (FIRST_LSN..=primary.end).contains(from));
                    if from.is_some() {
                        primary.is_slot_in_use = true;
                        wire.queue(b'W', |body| body.put_bytes(0, 3));
                        return from;
                    }
                    queue_error(wire, ServerError::UNDEFINED_FILE, command);
                }
                // A syntax error, which ends the receiver.
                _ => queue_error(wire, "42601", command),
            }
            None
        })
    }

    /// Sends WAL from `sent` on, and records the reports. Returns `Ok` if the connection has to break.
    async fn stream(&self, wire: &mut Wire, mut sent: Lsn) -> Result<(), WireError> {
        let context = &self.context;
        let mut due = self.sleep_up_to(DELAY_MS);
        loop {
            let frame = tokio::select! {
                biased;
                frame = wire.receive() => Some(frame?),
                () = &mut due => None,
            };
            if let Some(frame) = frame {
                self.on_status(frame)?;
                continue;
            }
            let has_more = self.queue_piece(wire, &mut sent);
            wire.flush().await?;
            if context.disturbs_once_in(ONE_IN_BROKEN) {
                return Ok(());
            }
            due = if has_more || context.below(3) > 0 { self.sleep_up_to(DELAY_MS) } else { self.pause() };
        }
    }

    /// Queues the WAL from `sent` on, or a part of it. Writes more first if there is none. Returns true if
    /// some remains.
    fn queue_piece(&self, wire: &mut Wire, sent: &mut Lsn) -> bool {
        let context = &self.context;
        let timeline = self.timeline;
        let start = *sent;
        // Large pieces are compressed.
        let written = 1 + context.below(if context.below(8) == 0 { 3_000 } else { 200 });
        let server_end = context.database(|database| {
            let primary = database.primary(timeline);
            if primary.end == start {
                primary.end = Lsn::new(start.get() + written);
            }
            primary.end
        });
        let most = server_end.since(start).min(MAX_PIECE_BYTES);
        *sent = Lsn::new(start.get() + if context.below(4) == 0 { 1 + context.below(most) } else { most });
        let range = start.get()..sent.get();
        let bytes: Vec<u8> =
            context.database(|database| range.map(|lsn| database.history.byte(timeline, Lsn::new(lsn))).collect());
        let piece = SenderMessage::Wal { start, server_end, time: 0, bytes: Bytes::from(bytes) };
        wire.queue(b'd', |body| piece.encode(body));
        // The reply is due before this piece can be in the log.
        if context.below(4) == 0 {
            wire.queue(b'd', |body| SenderMessage::Keepalive { server_end, time: 0, wants_reply: true }.encode(body));
        }
        *sent < server_end
    }

    fn on_status(&self, frame: Frame) -> Result<(), WireError> {
        if frame.kind != b'd' {
            return Err(frame.unexpected("replication"));
        }
        let Some(status) = StandbyStatus::decode(frame.body)? else { return Ok(()) };
        // Each of them releases commits, under some `synchronous_commit`.
        let flushed = status.flushed.max(status.written).max(status.applied);
        let is_new = self.context.database(|database| flushed > database.history.flushed());
        self.context
            .record_wal_check(self.context.database(|database| database.history.report(self.timeline, flushed)));
        if is_new {
            self.reports.notify_waiters();
            if self.timeline > TimelineId::FIRST {
                self.context.shared.recorder.mark(now(), "wal-continued-on-a-new-timeline");
            }
        }
        Ok(())
    }

    fn sleep_up_to(&self, longest_ms: u64) -> BoxFuture<'static, ()> {
        self.context.environment.clock.sleep(Duration::from_micros(self.context.below(longest_ms * 1_000)))
    }

    /// Waits for the next burst.
    fn pause(&self) -> BoxFuture<'static, ()> {
        let context = self.context.clone();
        let pause_ms = self.pause_ms;
        Box::pin(async move { context.pause(pause_ms).await })
    }
}

/// Queues a result of one row, without its description. Empty columns are null.
fn queue_row(wire: &mut Wire, columns: &[&str]) {
    wire.queue(b'D', |body| {
        body.put_u16(u16::try_from(columns.len()).expect("few columns"));
        for column in columns {
            let length = u32::try_from(column.len()).expect("a short column");
            body.put_u32(if length == 0 { u32::MAX } else { length });
            body.put_slice(column.as_bytes());
        }
    });
    wire.queue(b'C', |body| body.put_slice(b"SELECT 1\x00"));
}

fn queue_error(wire: &mut Wire, code: &str, message: &str) {
    let error = ServerError { severity: "ERROR".to_owned(), code: code.to_owned(), message: message.to_owned() };
    wire.queue(b'E', |body| error.encode(body));
}
