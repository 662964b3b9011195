//! Messages of physical replication. Each is the body of a CopyData message (`d`).

use bytes::{BufMut as _, Bytes, BytesMut};
use quipu_sdk::Timestamp;

use super::frame::{Fields, WireError};
use crate::wal::Lsn;

/// Converts to the protocol's time: microseconds since 2000-01-01.
pub fn postgres_time(time: Timestamp) -> i64 {
    const EPOCH_MILLIS: i64 = 946_684_800_000;
    time.get().saturating_sub(EPOCH_MILLIS).saturating_mul(1_000)
}

/// A message from a walsender.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum SenderMessage {
    /// XLogData: a piece of WAL. It may begin and end at any byte.
    Wal {
        /// LSN of its first byte.
        start: Lsn,
        /// End of the sender's WAL.
        server_end: Lsn,
        /// The sender's [time](postgres_time).
        time: i64,
        /// The WAL.
        bytes: Bytes,
    },
    /// A sign of life.
    Keepalive {
        /// End of the sender's WAL.
        server_end: Lsn,
        /// The sender's [time](postgres_time).
        time: i64,
        /// True if the sender requests a status at once.
        wants_reply: bool,
    },
}

impl SenderMessage {
    /// Decodes the body of a CopyData message.
    pub fn decode(body: Bytes) -> Result<Self, WireError> {
        let mut fields = Fields::new(body);
        match fields.u8()? {
            b'w' => Ok(Self::Wal {
                start: Lsn::new(fields.u64()?),
                server_end: Lsn::new(fields.u64()?),
                time: fields.u64()?.cast_signed(),
                bytes: fields.rest(),
            }),
            b'k' => Ok(Self::Keepalive {
                server_end: Lsn::new(fields.u64()?),
                time: fields.u64()?.cast_signed(),
                wants_reply: fields.u8()? != 0,
            }),
            kind => Err(WireError::Unexpected { kind, during: "replication" }),
        }
    }

    /// Appends the body of a CopyData message to `body`.
    pub fn encode(&self, body: &mut BytesMut) {
        match self {
            Self::Wal { start, server_end, time, bytes } => {
                body.put_u8(b'w');
                body.put_u64(start.get());
                body.put_u64(server_end.get());
                body.put_i64(*time);
                body.put_slice(bytes);
            }
            Self::Keepalive { server_end, time, wants_reply } => {
                body.put_u8(b'k');
                body.put_u64(server_end.get());
                body.put_i64(*time);
                body.put_u8((*wants_reply).into());
            }
        }
    }
}

/// Status of a standby. Each LSN is an end; [`Lsn::ZERO`] means none.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct StandbyStatus {
    /// Releases commits with `synchronous_commit = remote_write`.
    pub written: Lsn,
    /// Releases commits with `synchronous_commit = on`, and advances the slot.
    pub flushed: Lsn,
    /// Releases commits with `synchronous_commit = remote_apply`.
    pub applied: Lsn,
    /// The standby's [time](postgres_time).
    pub time: i64,
    /// True if the standby requests a keepalive at once.
    pub wants_reply: bool,
}

impl StandbyStatus {
    /// Decodes the body of a CopyData message. Returns `None` for hot standby feedback.
    pub fn decode(body: Bytes) -> Result<Option<Self>, WireError> {
        let mut fields = Fields::new(body);
        match fields.u8()? {
            b'r' => Ok(Some(Self {
                written: Lsn::new(fields.u64()?),
                flushed: Lsn::new(fields.u64()?),
                applied: Lsn::new(fields.u64()?),
                time: fields.u64()?.cast_signed(),
                wants_reply: fields.u8()? != 0,
            })),
            b'h' => Ok(None),
            kind => Err(WireError::Unexpected { kind, during: "replication" }),
        }
    }

    /// Appends the body of a CopyData message to `body`.
    pub fn encode(&self, body: &mut BytesMut) {
        body.put_u8(b'r');
        for lsn in [self.written, self.flushed, self.applied] {
            body.put_u64(lsn.get());
        }
        body.put_i64(self.time);
        body.put_u8(self.wants_reply.into());
    }
}
