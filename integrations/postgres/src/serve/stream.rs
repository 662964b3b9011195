//! `START_REPLICATION`: one timeline, up to its end or until the client ends the copy.
//!
//! At the end of a timeline the client receives the start of the next one, and sends a new command. The
//! server ends the copy only once the client has confirmed that end. `pg_basebackup` may stop earlier, and
//! fails if it then receives a switch point beyond its last byte.

use std::pin::pin;

use futures_util::{StreamExt as _, stream};

use super::error::ServeError;
use super::peer::Type::{Int8, Text};
use super::peer::{Peer, text};
use super::whole_records::WholeRecords;
use crate::log::WalLog;
use crate::wal::{Lsn, Position, TimelineId};
use crate::wire::{SenderMessage, StandbyStatus, WireError, postgres_time};

/// Number of keepalive intervals for which a client may be silent.
const TICKS_PER_TIMEOUT: u32 = 6;

pub(super) async fn run(
    peer: &mut Peer,
    log: &WalLog,
    lsn: Lsn,
    timeline: Option<TimelineId>,
) -> Result<(), ServeError> {
    let (end, description) = log.describe().await?;
    let from = Position { timeline: timeline.unwrap_or(description.history.timeline()), lsn };
    let mut reader = WholeRecords::new(log, description, from)?;
    let has_reached_end = match reader.timeline_end() {
        None if lsn > end.position.lsn => return Err(ServeError::Ahead { from, end: end.position.lsn }),
        Some(switch) if lsn > switch.lsn => return Err(ServeError::Forked { from, switch }),
        Some(switch) if lsn == switch.lsn => true,
        switch => {
            tracing::info!("streaming from {from}");
            let known_end = switch.map_or(end.position.lsn, |switch| switch.lsn.min(end.position.lsn));
            let sender = Sender { peer, sent: lsn, known_end, silent_ticks: 0 };
            let last_phase = sender.copy(&mut reader).await?;
            last_phase == Phase::Ended
        }
    };
    if has_reached_end && let Some(Position { timeline, lsn }) = reader.timeline_end() {
        let columns = [("next_tli", Int8), ("next_tli_startpos", Text)];
        peer.result("START_STREAMING", columns, &[[text(timeline), text(lsn)]]);
    } else {
        peer.complete("START_STREAMING");
    }
    // Clients expect both completions.
    peer.complete("START_REPLICATION");
    Ok(())
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Phase {
    Sending,
    /// The whole timeline is sent. The server waits for a status that confirms it, but at most until the second tick.
    /// `is_overdue` is true after the first tick.
    Confirming {
        is_overdue: bool,
    },
    /// The server has ended the copy.
    Ended,
}

/// Says if a keepalive asks the client for a status.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Reply {
    Requested,
    NotNeeded,
}

/// The sending side of one replication stream.
struct Sender<'a> {
    peer: &'a mut Peer,
    /// End of the WAL that was sent.
    sent: Lsn,
    /// End of the timeline's WAL at the start of the stream.
    known_end: Lsn,
    /// Number of keepalive intervals since the client's last message.
    silent_ticks: u32,
}

impl Sender<'_> {
    /// Streams the WAL of `reader` until the client ends the copy, and returns the phase at that moment. Keepalives
    /// continue while Quipu is unavailable.
    async fn copy(mut self, reader: &mut WholeRecords) -> Result<Phase, ServeError> {
        // The stream keeps an unfinished read alive from one turn of the loop to the next. Otherwise each message of
        // the client would cancel the read, and frequent ones could restart its seek for ever.
        let mut pieces = pin!(stream::unfold(reader, |reader| async { Some((reader.next().await, reader)) }));
        let interval = self.peer.timeout / TICKS_PER_TIMEOUT;
        let mut tick = self.peer.clock.sleep(interval);
        let mut phase = Phase::Sending;
        self.peer.begin_copy(b'W');
        loop {
            self.peer.flush().await?;
            tokio::select! {
                biased;
                frame = self.peer.wire.receive() => {
                    let frame = frame?;
                    self.silent_ticks = 0;
                    match frame.kind {
                        b'd' => phase = self.on_status(StandbyStatus::decode(frame.body)?, phase),
                        b'c' => break,
                        b'X' => return Err(WireError::Closed.into()),
                        _ => return Err(frame.unexpected("replication").into()),
                    }
                }
                () = &mut tick => {
                    tick = self.peer.clock.sleep(interval);
                    phase = self.on_tick(phase)?;
                }
                Some(piece) = pieces.next(), if phase == Phase::Sending => {
                    if let Some(piece) = piece? {
                        self.sent = piece.start.lsn.advance(piece.bytes.len());
                        let start = piece.start.lsn;
                        let server_end = self.server_end();
                        let time = self.now();
                        self.queue(&SenderMessage::Wal { start, server_end, time, bytes: piece.bytes });
                    } else {
                        phase = Phase::Confirming { is_overdue: false };
                        self.queue_keepalive(Reply::Requested);
                    }
                }
            }
        }
        if phase != Phase::Ended {
            self.peer.end_copy();
        }
        Ok(phase)
    }

    /// Handles a status of the client, and returns the next phase. `status` is `None` for hot standby feedback, which
    /// has no effect without a database.
    fn on_status(&mut self, status: Option<StandbyStatus>, phase: Phase) -> Phase {
        match (status, phase) {
            (Some(status), Phase::Confirming { .. }) if status.written >= self.sent => return self.end(),
            (Some(status), _) if status.wants_reply && phase != Phase::Ended => self.queue_keepalive(Reply::NotNeeded),
            _ => {}
        }
        phase
    }

    fn on_tick(&mut self, phase: Phase) -> Result<Phase, ServeError> {
        self.silent_ticks += 1;
        if self.silent_ticks > TICKS_PER_TIMEOUT {
            return Err(ServeError::Timeout(self.peer.timeout));
        }
        Ok(match phase {
            Phase::Sending => {
                let is_client_quiet = self.silent_ticks >= TICKS_PER_TIMEOUT / 2;
                self.queue_keepalive(if is_client_quiet { Reply::Requested } else { Reply::NotNeeded });
                phase
            }
            Phase::Confirming { is_overdue: false } => {
                self.queue_keepalive(Reply::Requested);
                Phase::Confirming { is_overdue: true }
            }
            Phase::Confirming { is_overdue: true } => self.end(),
            Phase::Ended => phase,
        })
    }

    fn end(&mut self) -> Phase {
        self.peer.end_copy();
        Phase::Ended
    }

    fn queue_keepalive(&mut self, reply: Reply) {
        let wants_reply = reply == Reply::Requested;
        self.queue(&SenderMessage::Keepalive { server_end: self.server_end(), time: self.now(), wants_reply });
    }

    fn queue(&mut self, message: &SenderMessage) {
        self.peer.wire.queue(b'd', |body| message.encode(body));
    }

    fn server_end(&self) -> Lsn {
        self.known_end.max(self.sent)
    }

    fn now(&self) -> i64 {
        postgres_time(self.peer.clock.wall())
    }
}
