//! Reads the WAL that a recovery will replay, before anything is written.

use std::collections::BTreeMap;

use super::error::RestoreError;
use super::target::Target;
use super::time::TargetTime;
use crate::backup::BackupInfo;
use crate::log::{AtEnd, Description, WalLog, WalLogError};
use crate::wal::{Event, Lsn, RecordEnds};

/// The effects of the WAL from a backup to a target.
#[derive(Debug, Default)]
pub(super) struct Replay {
    /// Start of the record at which recovery stops; `None` if the log ends before.
    stop: Option<Lsn>,
    /// Time of the last commit or abort.
    last_commit: Option<TargetTime>,
    /// Locations of the tablespaces that the WAL creates, each with the LSN of its last creation.
    pub tablespaces: BTreeMap<String, Lsn>,
    /// Highest values that the WAL sets for [`LIMITS`](crate::wal::LIMITS).
    pub limits: [u32; 5],
}

impl Replay {
    /// Reads the newest timeline of `description` from `from`, the start of a record, to `target`.
    pub(super) async fn read(
        log: &WalLog,
        description: &Description,
        from: Lsn,
        target: &Target,
    ) -> Result<Self, WalLogError> {
        let Description { history, segment_size, .. } = description;
        let mut reader = log.read(history, history.timeline(), from, AtEnd::Stop)?;
        let mut records = RecordEnds::at_record(from, *segment_size);
        let mut replay = Self::default();
        while replay.stop.is_none()
            && let Some(piece) = reader.next().await?
        {
            records.walk(&piece.bytes, |start, head| replay.on_record(start, Event::of(head), target));
        }
        Ok(replay)
    }

    fn on_record(&mut self, start: Lsn, event: Option<Event<'_>>, target: &Target) {
        if self.stop.is_some() {
            return;
        }
        let stops = match (target, event) {
            (Target::Lsn(lsn), _) => start >= *lsn,
            (Target::Time(time), Some(Event::TransactionEnd(at))) => TargetTime::of_postgres(at) > Some(*time),
            (Target::Name(name), Some(Event::RestorePoint(found))) => name.as_bytes() == found,
            _ => false,
        };
        self.stop = stops.then_some(start);
        match event {
            Some(Event::TransactionEnd(at)) if !stops => self.last_commit = TargetTime::of_postgres(at),
            Some(Event::Tablespace(location)) if !location.is_empty() => {
                self.tablespaces.insert(String::from_utf8_lossy(location).into_owned(), start);
            }
            Some(Event::Limits(limits)) => {
                self.limits = std::array::from_fn(|index| limits[index].max(self.limits[index]));
            }
            _ => {}
        }
    }

    /// Fails if recovery to `target` would fail: it would stop before `backup` is consistent, or the log ends before
    /// the target. A standby is exempt from the second check, because it waits for more WAL.
    pub(super) fn check_stop(
        &self,
        target: &Target,
        backup: &BackupInfo,
        is_standby: bool,
    ) -> Result<(), RestoreError> {
        match (self.stop, target) {
            (Some(stop), Target::Name(_) | Target::Time(_)) if stop < backup.end.lsn => {
                Err(RestoreError::Unfit(backup.id))
            }
            (Some(_), _) | (None, Target::End) => Ok(()),
            (None, _) if is_standby => Ok(()),
            (None, Target::Time(time)) => Err(RestoreError::NoLaterCommit { target: *time, last: self.last_commit }),
            (None, Target::Lsn(lsn)) => Err(RestoreError::BeyondEnd(*lsn)),
            (None, Target::Name(name)) => Err(RestoreError::UnknownName { name: name.clone(), backup: backup.id }),
        }
    }
}

/// Fails if the database had commits at `time` that a later timeline has abandoned.
pub(super) async fn check_not_abandoned(
    log: &WalLog,
    newest: &Description,
    time: TargetTime,
) -> Result<(), RestoreError> {
    let Some(end) = log.end_at(time.timestamp()).await? else { return Ok(()) };
    let timeline = end.position.timeline;
    if timeline == newest.history.timeline() {
        return Ok(());
    }
    // At `time` the log was on an older timeline. Find where the newest history forks from it, and look for a commit
    // between that fork and `time`.
    let (old_log, old_description) = super::view(log, Some(timeline)).await?;
    let common = old_description.history.common_timeline(&newest.history);
    let forks =
        [&old_description, newest].map(|description| common.and_then(|common| description.history.switch_from(common)));
    let Some(fork) = forks.into_iter().flatten().map(|fork| fork.lsn).min() else { return Ok(()) };
    match Replay::read(&old_log, &old_description, fork, &Target::Time(time)).await?.last_commit {
        Some(_) => Err(RestoreError::Abandoned { timeline, newest: newest.history.timeline() }),
        None => Ok(()),
    }
}
