//! The reports of a log's replicas. Each is a cursor of that log, so that other replicas and operators can read it.
//!
//! | cursor | position | metadata |
//! |---|---|---|
//! | `state/hashes/VOTER` | the last offset at which the state was hashed | the last hashes |
//! | `state/diverged/VOTER` | the first offset at which it has differed | the last equal offset before, in decimal |
//! | `state/stopped/NAME`, `state/stalled/NAME`, `state/behind/NAME`, `state/unconfirmed/NAME` | the next offset to apply | a sentence |
//!
//! A *voter* is one start of a replica: `NAME#NUMBER`, with a random number. So replicas that were given the same name are
//! compared all the same.
//!
//! A replica repeats the report of its problem every minute. A report of a divergence stays until somebody resolves it.

use std::time::Duration;

use bytes::Bytes;
use quipu_protocol::{CursorName, NameError, Offset, Timestamp};

use crate::{Client, CursorDescription, CursorError, LogRef};

const PREFIX: &str = CursorName::STATE_REPORTS;
/// Stands between the name and the number of a voter.
const VOTER_SEPARATOR: char = '#';

/// One report of one replica; see [`Client::state_reports`].
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct StateReport {
    /// Name of the replica.
    pub replica: String,
    /// Its subject.
    pub kind: StateReportKind,
    /// Offset of the state to which it refers.
    pub offset: Offset,
    /// End of the log when the report was read.
    pub end: Offset,
    /// Its time, by the clock of the log's leader.
    pub reported_at: Timestamp,
    /// The last part of its cursor's name: a voter, or the name of the replica.
    pub(super) author: String,
    pub(super) content: Bytes,
}

/// Subject of a [`StateReport`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
#[non_exhaustive]
pub enum StateReportKind {
    /// The replica takes part in comparisons. It may have crashed since.
    Hashes,
    /// Its state has differed from that of others, and had no majority.
    Diverged,
    /// It has stopped for good.
    Stopped,
    /// It has applied no record for long, or its program cannot work with it.
    Stalled,
    /// It has lacked acknowledged records for long.
    Behind,
    /// Its last checkpoint was not stored, because it is not known to be good.
    Unconfirmed,
}

impl StateReportKind {
    const ALL: [Self; 6] =
        [Self::Hashes, Self::Diverged, Self::Stopped, Self::Stalled, Self::Behind, Self::Unconfirmed];

    /// Time between two reports of a problem that lasts.
    pub const REPEAT_INTERVAL: Duration = Duration::from_secs(60);

    /// Returns its word in the names of cursors.
    pub const fn name(self) -> &'static str {
        match self {
            Self::Hashes => "hashes",
            Self::Diverged => "diverged",
            Self::Stopped => "stopped",
            Self::Stalled => "stalled",
            Self::Behind => "behind",
            Self::Unconfirmed => "unconfirmed",
        }
    }

    /// Returns the kind and the replica of the report that the cursor with this `name` has, if it has one.
    pub fn of_cursor(name: &str) -> Option<(Self, &str)> {
        let (kind, author) = Self::with_author(name)?;
        let replica = if kind.is_repeated() { author } else { name_of_voter(author) };
        Some((kind, replica))
    }

    fn with_author(cursor: &str) -> Option<(Self, &str)> {
        let (word, author) = cursor.strip_prefix(PREFIX)?.split_once('/')?;
        let kind = Self::ALL.into_iter().find(|kind| kind.name() == word)?;
        Some((kind, author))
    }

    /// Returns true if a replica repeats reports of this kind every [`REPEAT_INTERVAL`](Self::REPEAT_INTERVAL) while
    /// the problem lasts.
    pub const fn is_repeated(self) -> bool {
        matches!(self, Self::Stopped | Self::Stalled | Self::Behind | Self::Unconfirmed)
    }

    /// Returns true if a report of this kind and `age` tells of a problem that still exists.
    pub fn is_present_problem(self, age: Duration) -> bool {
        self == Self::Diverged || (self.is_repeated() && age < 3 * Self::REPEAT_INTERVAL)
    }

    pub(super) fn cursor_of(self, author: &str) -> Result<CursorName, NameError> {
        format!("{PREFIX}{}/{author}", self.name()).parse()
    }
}

/// Returns the voter of the replica `name`, for a start with this `random` number.
pub(super) fn voter(name: &str, random: u64) -> String {
    format!("{name}{VOTER_SEPARATOR}{:08x}", random >> 32)
}

pub(super) fn name_of_voter(voter: &str) -> &str {
    voter.rsplit_once(VOTER_SEPARATOR).map_or(voter, |(name, _)| name)
}

impl StateReport {
    /// Returns the replica's own description of its problem; empty for other kinds.
    pub fn sentence(&self) -> String {
        if self.kind.is_repeated() { String::from_utf8_lossy(&self.content).into_owned() } else { String::new() }
    }

    fn of(cursor: CursorDescription) -> Option<Self> {
        let (kind, replica) = StateReportKind::of_cursor(cursor.name.as_str())?;
        let (_, author) = StateReportKind::with_author(cursor.name.as_str())?;
        Some(Self {
            replica: replica.to_owned(),
            author: author.to_owned(),
            kind,
            offset: cursor.position?,
            end: cursor.range.end(),
            reported_at: cursor.committed_at,
            content: cursor.metadata,
        })
    }
}

impl Client {
    /// Returns the reports of the [replicas](Self::replica) of `log`, sorted by the names of their cursors.
    pub async fn state_reports(&self, log: impl Into<LogRef<'_>>) -> Result<Vec<StateReport>, CursorError> {
        Ok(self.cursors(log, PREFIX).await?.into_iter().filter_map(StateReport::of).collect())
    }

    /// Declares that no replica of `log` with a wrong state runs any more, so that checkpoints are written again.
    /// Returns the replicas that were reported as diverged. May be repeated.
    ///
    /// The replicas that run then store a new checkpoint. Start others only after that: an older one may stem from a wrong
    /// state. If running replicas still differ, they report that again, and write no checkpoint.
    pub async fn resolve_divergence(&self, log: impl Into<LogRef<'_>>) -> Result<Vec<String>, CursorError> {
        let log: LogRef<'_> = log.into();
        let reports = self.state_reports(log).await?;
        let of_kind = |kind| reports.iter().filter(move |report| report.kind == kind);
        let mut diverged: Vec<String> =
            of_kind(StateReportKind::Diverged).map(|report| report.replica.clone()).collect();
        diverged.dedup();
        if diverged.is_empty() {
            return Ok(diverged);
        }
        // The hashes are deleted first. Otherwise the hashes of a replica that is gone would be taken for a new
        // divergence.
        for report in of_kind(StateReportKind::Hashes).chain(of_kind(StateReportKind::Diverged)) {
            self.delete_state_report(log, report.kind, &report.author).await?;
        }
        Ok(diverged)
    }

    /// Writes a report. Does nothing if `author` forms no valid cursor name, which a replica rules out for its own name
    /// when it starts.
    pub(super) async fn write_state_report(
        &self,
        log: LogRef<'_>,
        kind: StateReportKind,
        author: &str,
        offset: Offset,
        content: Vec<u8>,
    ) -> Result<(), CursorError> {
        let Ok(name) = kind.cursor_of(author) else { return Ok(()) };
        let cursor = self.cursor(log, &name);
        cursor.commit_as(cursor.at(offset).with_metadata(content)).await
    }

    /// Keeps `report` from expiring. Fails if it has been deleted.
    pub(super) async fn renew_state_report(&self, log: LogRef<'_>, report: &StateReport) -> Result<(), CursorError> {
        let Ok(name) = report.kind.cursor_of(&report.author) else { return Ok(()) };
        let cursor = self.cursor(log, &name);
        let commit = cursor.at(report.offset).with_metadata(report.content.clone());
        cursor.commit_as(commit.expecting(Some(report.offset))).await
    }

    pub(super) async fn delete_state_report(
        &self,
        log: LogRef<'_>,
        kind: StateReportKind,
        author: &str,
    ) -> Result<(), CursorError> {
        let Ok(name) = kind.cursor_of(author) else { return Ok(()) };
        self.cursor(log, &name).delete().await.map(drop)
    }
}
