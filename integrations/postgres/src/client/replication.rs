//! Commands of a connection in [`Mode::Replication`](super::Mode::Replication).

use std::str::FromStr;

use bytes::{Bytes, BytesMut};

use super::connection::{Connection, Response, major_version};
use super::error::ConnectionError;
use crate::wal::{History, Lsn, Position, SegmentSize, SystemId, TimelineId};
use crate::wire::{SenderMessage, ServerError};

/// Result of `IDENTIFY_SYSTEM`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Identity {
    /// The server's database cluster.
    pub system: SystemId,
    /// The server's timeline, and the end of the WAL that it has flushed.
    pub flushed: Position,
}

/// A physical replication slot.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Slot {
    /// Oldest WAL that the slot keeps. `None` if it keeps none, and before PostgreSQL 15, which cannot report it.
    pub restart: Option<Lsn>,
    /// True if [`Connection::ensure_slot`] has just created the slot.
    pub is_new: bool,
}

impl Slot {
    /// Returns true if the slot existed before, and still keeps the WAL from `lsn` on.
    pub fn has_kept(self, lsn: Lsn) -> bool {
        !self.is_new && self.restart.is_some_and(|restart| restart <= lsn)
    }
}

/// Name of a replication slot: 1 to 63 lowercase letters, digits and underscores.
#[derive(Clone, Debug, PartialEq, Eq, derive_more::Display)]
pub struct SlotName(String);

/// Text that is not the name of a slot.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("invalid slot name {0:?}: expected 1 to 63 lowercase letters, digits and underscores")]
pub struct InvalidSlotName(String);

/// The default name is `quipu`.
impl Default for SlotName {
    fn default() -> Self {
        Self("quipu".to_owned())
    }
}

impl FromStr for SlotName {
    type Err = InvalidSlotName;

    fn from_str(text: &str) -> Result<Self, InvalidSlotName> {
        let is_valid =
            (1..=63).contains(&text.len()) && text.bytes().all(|byte| matches!(byte, b'a'..=b'z' | b'0'..=b'9' | b'_'));
        if is_valid { Ok(Self(text.to_owned())) } else { Err(InvalidSlotName(text.to_owned())) }
    }
}

impl Connection {
    /// Runs `IDENTIFY_SYSTEM`.
    pub async fn identify_system(&mut self) -> Result<Identity, ConnectionError> {
        let row = self.query_row("IDENTIFY_SYSTEM").await?;
        Ok(Identity { system: row.get(0)?, flushed: Position { timeline: row.get(1)?, lsn: row.get(2)? } })
    }

    /// Runs `SHOW wal_segment_size`.
    pub async fn segment_size(&mut self) -> Result<SegmentSize, ConnectionError> {
        self.query_row("SHOW wal_segment_size").await?.get(0)
    }

    /// Runs `TIMELINE_HISTORY`, except for the first timeline.
    pub async fn history(&mut self, timeline: TimelineId) -> Result<History, ConnectionError> {
        if timeline == TimelineId::FIRST {
            return Ok(History::first());
        }
        // The content is raw bytes in all versions, although some label it as bytea.
        let row = self.query_row(&format!("TIMELINE_HISTORY {timeline}")).await?;
        let content = row.bytes(1).ok_or_else(|| ConnectionError::Result("a history without content".into()))?;
        History::parse(timeline, content.clone()).map_err(|error| ConnectionError::Result(error.to_string()))
    }

    /// Returns a slot, and creates it first if it is missing. A new slot keeps WAL from the last checkpoint on.
    pub async fn ensure_slot(&mut self, name: &SlotName) -> Result<Slot, ConnectionError> {
        if let Some(slot) = self.read_slot(name).await? {
            return Ok(slot);
        }
        let is_new = match self.query(&format!("CREATE_REPLICATION_SLOT \"{name}\" PHYSICAL RESERVE_WAL")).await {
            Ok(_) => true,
            Err(error) if error.has_code(ServerError::DUPLICATE_OBJECT) => false,
            Err(error) => return Err(error),
        };
        if is_new {
            tracing::info!("created the replication slot {name}");
        }
        let slot = self.read_slot(name).await?;
        Ok(Slot { restart: slot.and_then(|slot| slot.restart), is_new })
    }

    /// Runs `START_REPLICATION`. Each [`Response::CopyData`] then is a
    /// [`SenderMessage`](crate::wire::SenderMessage), and [`Response::CopyDone`] ends the timeline.
    /// Returns false, without a stream, if the timeline ends exactly at `from`.
    pub async fn start_replication(
        &mut self,
        slot: Option<&SlotName>,
        from: Position,
    ) -> Result<bool, ConnectionError> {
        let slot = slot.map(|name| format!("SLOT \"{name}\" ")).unwrap_or_default();
        self.send(&format!("START_REPLICATION {slot}PHYSICAL {} TIMELINE {}", from.lsn, from.timeline)).await?;
        Ok(self.next().await? == Response::CopyBoth)
    }

    /// Returns `count` bytes of WAL that the server has flushed; fewer if the timeline ends before.
    pub(crate) async fn into_wal(mut self, from: Position, count: usize) -> Result<Bytes, ConnectionError> {
        let mut wal = BytesMut::new();
        // PostgreSQL 13 and 14 require `IDENTIFY_SYSTEM` before they stream.
        self.identify_system().await?;
        let is_streaming = count > 0 && self.start_replication(None, from).await?;
        while is_streaming
            && wal.len() < count
            && let Response::CopyData(body) = self.next().await?
        {
            if let SenderMessage::Wal { bytes, .. } = SenderMessage::decode(body)? {
                wal.extend_from_slice(&bytes);
            }
        }
        self.close().await?;
        wal.truncate(count);
        Ok(wal.freeze())
    }

    /// Returns `None` if the slot is missing, or the server lacks the command.
    async fn read_slot(&mut self, name: &SlotName) -> Result<Option<Slot>, ConnectionError> {
        if major_version(self.server_version()) < 15 {
            return Ok(None);
        }
        let row = self.query_row(&format!("READ_REPLICATION_SLOT \"{name}\"")).await?;
        if row.bytes(0).is_none() {
            return Ok(None);
        }
        Ok(Some(Slot { restart: row.optional(1)?, is_new: false }))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn new_invalid_or_later_slot_has_not_kept_the_wal() {
        let has_kept =
            |restart: Option<u64>, is_new| Slot { restart: restart.map(Lsn::new), is_new }.has_kept(Lsn::new(8));
        assert!(has_kept(Some(8), false));
        assert_eq!([has_kept(Some(8), true), has_kept(None, false), has_kept(Some(9), false)], [false; 3]);
    }
}
