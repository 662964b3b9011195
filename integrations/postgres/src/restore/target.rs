//! The point at which recovery ends, and the choice of a backup for it. Has no I/O.

use quipu_sdk::CheckpointId;

use super::error::RestoreError;
use super::time::TargetTime;
use crate::backup::{BackupError, BackupInfo};
use crate::wal::{History, Lsn};

/// The point at which recovery ends.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Target {
    /// The log's end.
    End,
    /// After the last commit up to this time, on the server's clock.
    Time(TargetTime),
    /// After the first WAL record that begins at or after this LSN.
    Lsn(Lsn),
    /// The first `pg_create_restore_point` of this name after the backup.
    Name(String),
}

impl Target {
    /// Returns the backup `wanted`, or else the newest one that ends before the target and on `history`.
    /// For a name it returns the oldest one, since the position of a name is unknown.
    pub(super) fn choose(
        &self,
        backups: Vec<BackupInfo>,
        history: &History,
        wanted: Option<CheckpointId>,
    ) -> Result<BackupInfo, RestoreError> {
        let fits = |backup: &BackupInfo| backup.is_on(history) && self.may_follow(backup);
        if let Some(id) = wanted {
            let backup = backups.into_iter().find(|backup| backup.id == id).ok_or(BackupError::Unknown(id))?;
            return if fits(&backup) { Ok(backup) } else { Err(RestoreError::Unfit(id)) };
        }
        if backups.is_empty() {
            return Err(BackupError::NoBackup.into());
        }
        let mut fitting = backups.into_iter().filter(fits);
        let chosen = if matches!(self, Self::Name(_)) { fitting.next() } else { fitting.next_back() };
        chosen.ok_or(RestoreError::NoneFits)
    }

    /// Returns true unless the target is known to lie before the end of `backup`.
    fn may_follow(&self, backup: &BackupInfo) -> bool {
        match self {
            Self::End | Self::Name(_) => true,
            Self::Time(time) => backup.finished_at.and_then(TargetTime::of).is_some_and(|end| end <= *time),
            Self::Lsn(lsn) => backup.end.lsn <= *lsn,
        }
    }
}

#[cfg(test)]
mod tests {
    use quipu_sdk::Timestamp;

    use super::*;
    use crate::wal::{Position, SystemId, TimelineId};

    #[test]
    fn chosen_backup_ends_before_the_target_and_on_the_history() {
        let history = History::parse(TimelineId::FIRST.next(), "1\t0/25\tx\n".into()).expect("valid");
        let backups = [(1, 0x10), (2, 0x20), (3, 0x30)].map(|(id, lsn)| {
            let end = Position { timeline: TimelineId::FIRST, lsn: Lsn::new(lsn) };
            BackupInfo {
                id: CheckpointId::new(id),
                label: String::new(),
                system: SystemId::new(1),
                server_version: 150_018,
                start: end,
                end,
                started_at: Timestamp::new(0),
                finished_at: Some(Timestamp::new(lsn.cast_signed())),
                bytes: 0,
                tablespaces: Vec::new(),
                settings: [].into(),
            }
        });
        let chosen = |target: Target, id: Option<u64>| {
            target.choose(backups.to_vec(), &history, id.map(CheckpointId::new)).ok().map(|backup| backup.id.get())
        };
        assert_eq!(chosen(Target::End, None), Some(2), "3 is abandoned");
        assert_eq!(chosen(Target::End, Some(3)), None);
        assert_eq!(chosen(Target::Lsn(Lsn::new(0x1F)), None), Some(1));
        assert_eq!(chosen(Target::Lsn(Lsn::new(0xF)), None), None);
        assert_eq!(chosen(Target::Time(TargetTime::of(Timestamp::new(0x1F)).expect("valid")), None), Some(1));
        assert_eq!(chosen(Target::Name("a".into()), None), Some(1));
    }
}
