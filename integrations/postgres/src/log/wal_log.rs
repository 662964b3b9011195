//! The handle of a log: its end, its description, and the search for a position.

use quipu_sdk::{
    Client, Consistency, CreateLogError, LogConfig, LogError, LogId, LogName, LogRef, Offset, OffsetRange, ReadError,
    ReadFrom, ReaderConfig, Timestamp, Writers,
};

use super::error::WalLogError;
use super::record::{Description, Key, Kind, Stored};
use crate::wal::{Lsn, Position, SystemId, TimelineId};

/// The log of one database cluster. Cheap to clone. Never refers to a later log of the same name.
/// All reads are linearizable.
#[derive(Clone)]
pub struct WalLog {
    client: Client,
    name: LogName,
    id: LogId,
    /// Offset of the first record that this handle hides; see [`until`](Self::until). `None` if it hides none.
    limit: Option<Offset>,
}

/// The end of a log that has records.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LogEnd {
    /// The database cluster.
    pub system: SystemId,
    /// Position after the last byte of WAL. It may be within a WAL record.
    pub position: Position,
    /// Lowest timeline that a server must be on to continue the log.
    pub min_timeline: TimelineId,
    /// True if the last record is a fence: no receiver has continued since.
    pub is_fenced: bool,
    /// Offset after the last record.
    pub offset: Offset,
    /// Time of the last record, on its writer's clock.
    pub time: Timestamp,
    /// Number of records from the last description to the last record.
    pub(crate) description_distance: u32,
}

impl WalLog {
    /// Opens a log that exists.
    pub async fn open(client: &Client, name: &LogName) -> Result<Self, WalLogError> {
        let log = client.describe_log(name).await?.log;
        if log.config.writers != Writers::Exclusive {
            return Err(WalLogError::NotExclusive(log.name));
        }
        Ok(Self { client: client.clone(), name: log.name, id: log.id, limit: None })
    }

    /// Opens a log. Creates it if it is missing, with exclusive writers and otherwise default settings.
    pub async fn open_or_create(client: &Client, name: &LogName) -> Result<Self, WalLogError> {
        match Self::open(client, name).await {
            Err(WalLogError::Log(LogError::UnknownLog { .. })) => {}
            opened => return opened,
        }
        match client.create_log(name, LogConfig::default().writers(Writers::Exclusive)).await {
            Ok(_) | Err(CreateLogError::Exists { .. }) => Self::open(client, name).await,
            Err(error) => Err(WalLogError::Create(Box::new(error))),
        }
    }

    /// Returns a view of the log that ends before the first record of any timeline after `timeline`. The view includes
    /// the WAL of `timeline` that the later timelines have abandoned.
    pub async fn until(&self, timeline: TimelineId) -> Result<Self, WalLogError> {
        let (limit, _) = self.search(|record| record.key.start.timeline > timeline).await?;
        let earlier = Self { limit: Some(limit), ..self.clone() };
        match earlier.end().await {
            Ok(Some(end)) if end.position.timeline == timeline => Ok(earlier),
            Ok(_) | Err(WalLogError::FullyTrimmed(_)) => Err(WalLogError::NoSuchTimeline(timeline)),
            Err(error) => Err(error),
        }
    }

    /// Returns the log's end at `time`, by its receivers' clocks; `None` if that was trimmed.
    pub async fn end_at(&self, time: Timestamp) -> Result<Option<LogEnd>, WalLogError> {
        let (end, _) = self.search(|record| record.timestamp > time).await?;
        let start = self.offsets().await?.start();
        if start < end { self.end_of(OffsetRange::new(start, end)).await } else { Ok(None) }
    }

    /// Returns the number of records from `offset` to the limit of this view; `None` if it has no limit.
    pub(super) fn records_from(&self, offset: Offset) -> Option<u64> {
        self.limit.map(|limit| limit.since(offset.min(limit)))
    }

    /// The client, for other operations on [`reference`](Self::reference).
    pub const fn client(&self) -> &Client {
        &self.client
    }

    /// The log's name.
    pub const fn name(&self) -> &LogName {
        &self.name
    }

    /// The log's name and id.
    pub const fn reference(&self) -> LogRef<'_> {
        LogRef::new(&self.name, self.id)
    }

    /// Returns the log's end; `None` if it never had records.
    pub async fn end(&self) -> Result<Option<LogEnd>, WalLogError> {
        self.end_of(self.offsets().await?).await
    }

    /// Returns the end of the records in `range`; `None` if the log never had records.
    ///
    /// # Errors
    /// [`WalLogError::FullyTrimmed`] if all of them were trimmed.
    pub async fn end_of(&self, range: OffsetRange) -> Result<Option<LogEnd>, WalLogError> {
        let Some(last) = last_offset(&self.name, range)? else { return Ok(None) };
        let Stored { key, timestamp, .. } = self.record(last).await?;
        Ok(Some(LogEnd {
            system: key.system,
            position: key.end(),
            min_timeline: key.min_timeline,
            is_fenced: key.kind == Kind::Fence,
            offset: range.end(),
            time: timestamp,
            description_distance: key.description_distance,
        }))
    }

    /// Returns the position of the first record that is not trimmed; `None` if there is none.
    pub async fn start(&self) -> Result<Option<Position>, WalLogError> {
        let config = ReaderConfig::default().max_records(1).max_bytes(1);
        let first = self.client.reader(self.reference(), config)?.next().await?;
        let Some(first) = first else { return Ok(None) };
        Ok(Some(Stored::decode(first)?.key.start))
    }

    /// Returns the log's end and its newest description. Fails if it has no records.
    pub async fn describe(&self) -> Result<(LogEnd, Description), WalLogError> {
        let end = self.end().await?.ok_or_else(|| WalLogError::Empty(self.name.clone()))?;
        Ok((end, self.description_at(&end).await?))
    }

    /// Returns the last description before `end`.
    pub async fn description_at(&self, end: &LogEnd) -> Result<Description, WalLogError> {
        let trimmed = || WalLogError::DescriptionTrimmed(self.name.clone());
        let offset = end.offset.get().checked_sub(1 + u64::from(end.description_distance)).ok_or_else(trimmed)?;
        match self.record(Offset::new(offset)).await {
            Err(WalLogError::Read(ReadError::BelowStart { .. })) => Err(trimmed()),
            record => record?.description(),
        }
    }

    /// Returns the offset of the first record that contains the byte at `position`, or starts at or after it.
    /// That is the log's end if the WAL has not arrived yet. Reads about log2(records) records.
    ///
    /// # Errors
    /// [`WalLogError::Missing`] if the byte was trimmed, or is older than the log.
    pub async fn seek(&self, position: Position) -> Result<Offset, WalLogError> {
        match self.search(|Stored { key, .. }| key.start >= position || key.end() > position).await? {
            (_, Some(key)) if key.start > position => Err(WalLogError::Missing { wanted: position, next: key.start }),
            (offset, _) => Ok(offset),
        }
    }

    /// Finds the first record for which `is_reached` holds, by binary search. Returns its offset and key, or the log's
    /// end and `None`. `is_reached` must also hold for all later records.
    async fn search(&self, is_reached: impl Fn(&Stored) -> bool) -> Result<(Offset, Option<Key>), WalLogError> {
        let range = self.offsets().await?;
        // Invariant: `is_reached` is false below `low`. It is true at `high`, whose key is `found`, unless `high` is
        // still the log's end.
        let mut low = range.start();
        let mut high = range.end();
        let mut found = None;
        while low < high {
            let middle = low.advance(high.since(low) / 2);
            match self.record(middle).await {
                Ok(record) if is_reached(&record) => {
                    high = middle;
                    found = Some(record.key);
                }
                Ok(_) => low = middle.next(),
                Err(WalLogError::Read(ReadError::BelowStart { start, .. })) => low = start.max(middle.next()),
                Err(error) => return Err(error),
            }
        }
        Ok((high, found))
    }

    /// Returns the offset of the first record that a recovery from `lsn` needs, along the history of `description`.
    /// That record has the start of the segment of `lsn`, which may be on an older timeline.
    pub async fn seek_segment(&self, description: &Description, lsn: Lsn) -> Result<Offset, WalLogError> {
        self.seek(description.history.position(description.segment_size.start_of(lsn))).await
    }

    async fn offsets(&self) -> Result<OffsetRange, WalLogError> {
        let all = self.client.offsets(self.reference(), Consistency::Linearizable).await?;
        Ok(self.limit.map_or(all, |limit| OffsetRange::new(all.start(), limit.clamp(all.start(), all.end()))))
    }

    async fn record(&self, offset: Offset) -> Result<Stored, WalLogError> {
        let from = ReadFrom::Offset(offset);
        let config = ReaderConfig::default().from(from).max_records(1).max_bytes(1);
        let record = self.client.reader(self.reference(), config)?.next().await?;
        Stored::decode(record.ok_or(ReadError::AboveEnd { offset, end: offset })?)
    }
}

fn last_offset(name: &LogName, range: OffsetRange) -> Result<Option<Offset>, WalLogError> {
    match range.end().get().checked_sub(1) {
        Some(_) if range.is_empty() => Err(WalLogError::FullyTrimmed(name.clone())),
        last => Ok(last.map(Offset::new)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn fully_trimmed_log_does_not_pass_for_a_new_one() {
        let name = "wal".parse().expect("valid");
        let last = |start, end| last_offset(&name, OffsetRange::new(Offset::new(start), Offset::new(end)));
        assert_eq!(last(0, 0).expect("new"), None);
        assert_eq!(last(6, 7).expect("one record"), Some(Offset::new(6)));
        assert!(matches!(last(7, 7), Err(error @ WalLogError::FullyTrimmed(_)) if !error.is_retryable()));
    }
}
