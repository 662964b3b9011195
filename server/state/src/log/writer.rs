//! Writer epoch of a log: it fences all writers but the newest.
//!
//! ```text
//!   acquire ─▶ epoch 1 ──▶ acquire ─▶ epoch 2
//!              └ appends under 1    └ appends under 1 are fenced from here on
//! ```
//!
//! An acquisition returns the epoch and the log's end in one step. All appends of older writers
//! lie before that end. Trims and changes to checkpoints may carry an epoch too, and are then fenced
//! in the same way.
//!
//! An acquisition with a session also gets the log's **lease**: its holder may answer as the leader
//! while the session lasts. The lease stays after an acquisition without a session, so that the next
//! candidate still waits for a holder that does not know of the fence.
//!
//! # Invariant
//! Epochs are assigned only where commands are applied. Two requests never get the same epoch.

use std::collections::VecDeque;

use bytes::Bytes;
use quipu_formats::stored;
use quipu_protocol::{Offset, REMEMBERED_ACQUISITIONS, Timestamp, UserName, WriterEpoch, WriterSessionId};
use quipu_raft::machine::MachineError;
use quipu_raft::types::{Acquired, BatchOutcome, EpochMismatch};

/// Maximum length of a holder's name in bytes.
pub const MAX_HOLDER_BYTES: usize = 256;

/// Length of a request id in bytes.
pub const REQUEST_ID_BYTES: usize = 16;

/// Holder of the epoch that a recovery of the cluster has set.
const RECOVERY: &str = "quipu recover";

/// The writer of one log.
#[derive(Debug, Default, PartialEq, Eq)]
pub(crate) struct Writer {
    /// 0 until the first acquisition.
    epoch: WriterEpoch,
    holder: String,
    acquired_at: Timestamp,
    /// Last acquisitions, oldest first.
    recent: VecDeque<Acquisition>,
    /// The lease, and the id of the request that has acquired it. Invariant: `lease.epoch <= epoch`.
    lease: Option<(WriterLease, Bytes)>,
}

/// A writer epoch that was acquired with a session.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct WriterLease {
    /// The epoch. A newer one may have been acquired without a session.
    pub epoch: WriterEpoch,
    /// The session. It may have ended.
    pub session: WriterSessionId,
    /// The user that has acquired the lease; `None` without a login.
    pub user: Option<UserName>,
}

/// The answer to a request for an epoch, which a retry of that request gets again.
#[derive(Clone, Debug, PartialEq, Eq)]
struct Acquisition {
    request_id: Bytes,
    epoch: WriterEpoch,
    end: Offset,
}

/// Current writer of a log.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct WriterStatus {
    /// The current writer epoch; 0 if none was ever acquired.
    pub epoch: WriterEpoch,
    /// Name of the holder; empty if there is none.
    pub holder: String,
    /// Time of the acquisition, by the clock of the log's leader.
    pub acquired_at: Timestamp,
    /// The log's lease; `None` if none was acquired, or if it was released.
    pub lease: Option<WriterLease>,
}

impl Writer {
    /// Raises the epoch, or repeats the answer to an earlier attempt of the request.
    pub(crate) fn acquire(
        &mut self,
        request: stored::AcquireWriter,
        end: Offset,
        now: Timestamp,
    ) -> Result<Acquired, EpochMismatch> {
        let stored::AcquireWriter { holder, request_id, if_epoch, session, user } = request;
        if let Some(earlier) = self.recent.iter().rev().find(|earlier| earlier.request_id == request_id) {
            quipu_protocol::point!("writer-acquired-again");
            return Ok(self.acquired(earlier.epoch, earlier.end));
        }
        if if_epoch.is_some_and(|expected| expected != self.epoch.get()) {
            quipu_protocol::point!("writer-epoch-mismatch");
            return Err(EpochMismatch { current: self.epoch, holder: self.holder.clone() });
        }
        quipu_protocol::point!("writer-acquired");
        let epoch = WriterEpoch::new(self.epoch.get() + 1);
        if let Some(session) = session {
            self.lease =
                Some((WriterLease { epoch, session: session.into(), user: user.parse().ok() }, request_id.clone()));
        }
        if self.recent.len() == REMEMBERED_ACQUISITIONS {
            self.recent.pop_front();
        }
        self.recent.push_back(Acquisition { request_id, epoch, end });
        self.epoch = epoch;
        self.holder = holder;
        self.acquired_at = now;
        Ok(self.acquired(epoch, end))
    }

    /// Returns the answer for the acquisition of `epoch`. It names the session of an older lease, whose holder the new
    /// writer has to wait for.
    fn acquired(&self, epoch: WriterEpoch, end: Offset) -> Acquired {
        let fenced_session = self.lease().filter(|lease| lease.epoch < epoch).map(|lease| lease.session);
        Acquired { epoch, end, fenced_session }
    }

    /// Fences all writers of a recovered log by raising the epoch to at least `epoch`. This includes writers whose
    /// acquisitions were lost.
    ///
    /// The name of the new holder ends with the name of the former one, so that clients can recognize their
    /// predecessor.
    pub(crate) fn recover(&mut self, epoch: WriterEpoch, now: Timestamp) {
        let holder = match &*self.holder {
            "" => RECOVERY.to_owned(),
            former if former.starts_with(RECOVERY) => former.to_owned(),
            former => format!("{RECOVERY}, after {former}"),
        };
        *self = Self { epoch: self.epoch.max(epoch), holder, acquired_at: now, ..Self::default() };
    }

    /// Ends the lease, if the request with this id has acquired it.
    pub(crate) fn release(&mut self, request_id: &[u8]) {
        self.lease.take_if(|(_, acquired_by)| acquired_by == request_id);
    }

    fn lease(&self) -> Option<WriterLease> {
        self.lease.as_ref().map(|(lease, _)| lease.clone())
    }

    /// Reason to refuse an append under the epoch `claimed`, if there is one. An `exclusive` log
    /// requires an epoch.
    pub(crate) fn refuses(&self, claimed: Option<WriterEpoch>, exclusive: bool) -> Option<BatchOutcome> {
        match claimed {
            None if exclusive => Some(BatchOutcome::WriterRequired),
            None => None,
            // Nobody acquires the epoch 0, which a log has before its first writer.
            Some(claimed) if exclusive && claimed.get() == 0 && claimed == self.epoch => {
                Some(BatchOutcome::WriterRequired)
            }
            Some(claimed) if claimed == self.epoch => None,
            Some(claimed) if claimed > self.epoch => Some(BatchOutcome::EpochAhead { current: self.epoch }),
            Some(_) => {
                quipu_protocol::point!("writer-fenced");
                Some(BatchOutcome::Fenced { current: self.epoch, holder: self.holder.clone() })
            }
        }
    }

    /// Checks that a command under the epoch `claimed` comes from the current writer.
    pub(crate) fn confirm(&self, claimed: WriterEpoch) -> Result<(), EpochMismatch> {
        if claimed == self.epoch {
            return Ok(());
        }
        Err(EpochMismatch { current: self.epoch, holder: self.holder.clone() })
    }

    pub(crate) fn status(&self) -> WriterStatus {
        WriterStatus {
            epoch: self.epoch,
            holder: self.holder.clone(),
            acquired_at: self.acquired_at,
            lease: self.lease(),
        }
    }

    /// Encodes the writer for a snapshot.
    pub(crate) fn snapshot(&self) -> Option<stored::Writer> {
        let encode = |acquisition: &Acquisition| stored::Acquisition {
            request_id: acquisition.request_id.clone(),
            epoch: acquisition.epoch.get(),
            end: acquisition.end.get(),
        };
        (self.epoch.get() > 0).then(|| stored::Writer {
            epoch: self.epoch.get(),
            holder: self.holder.clone(),
            acquired_at: self.acquired_at.get(),
            recent: self.recent.iter().map(encode).collect(),
            lease: self.lease.as_ref().map(|(lease, request_id)| stored::WriterLease {
                epoch: lease.epoch.get(),
                session: Some(lease.session.into()),
                request_id: request_id.clone(),
                user: lease.user.as_ref().map(UserName::to_string).unwrap_or_default(),
            }),
        })
    }

    /// Decodes the writer of a snapshot. The log ends at `end`.
    pub(crate) fn from_snapshot(snapshot: Option<stored::Writer>, end: Offset) -> Result<Self, MachineError> {
        let refuse = |reason: String| MachineError::new("the writer of a log's snapshot", reason);
        let Some(snapshot) = snapshot else { return Ok(Self::default()) };
        if snapshot.epoch == u64::MAX {
            return Err(refuse(format!("epoch {} leaves no other", snapshot.epoch)));
        }
        if snapshot.recent.len() > REMEMBERED_ACQUISITIONS {
            return Err(refuse(format!("{} acquisitions", snapshot.recent.len())));
        }
        if let Some(wrong) =
            snapshot.recent.iter().find(|recent| recent.epoch > snapshot.epoch || recent.end > end.get())
        {
            return Err(refuse(format!("epoch {} was acquired at {}", wrong.epoch, wrong.end)));
        }
        let lease = match snapshot.lease {
            None => None,
            Some(stored::WriterLease { epoch, session: Some(session), request_id, user })
                if epoch <= snapshot.epoch =>
            {
                let epoch = WriterEpoch::new(epoch);
                let user = user.parse().ok();
                Some((WriterLease { epoch, session: session.into(), user }, request_id))
            }
            Some(lease) => return Err(refuse(format!("a lease of epoch {} and {:?}", lease.epoch, lease.session))),
        };
        let decode = |recent: stored::Acquisition| Acquisition {
            request_id: recent.request_id,
            epoch: WriterEpoch::new(recent.epoch),
            end: Offset::new(recent.end),
        };
        Ok(Self {
            epoch: WriterEpoch::new(snapshot.epoch),
            holder: snapshot.holder,
            acquired_at: Timestamp::new(snapshot.acquired_at),
            recent: snapshot.recent.into_iter().map(decode).collect(),
            lease,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const NOW: Timestamp = Timestamp::new(1_700_000_000_000);

    const SESSION: WriterSessionId = WriterSessionId { shard: 3, number: 9, fence_key: 5 };

    fn request(number: u64) -> stored::AcquireWriter {
        let request_id = Bytes::copy_from_slice(&u128::from(number).to_be_bytes());
        stored::AcquireWriter { holder: format!("holder {number}"), request_id, ..Default::default() }
    }

    fn acquire(writer: &mut Writer, number: u64, end: u64) -> (u64, u64) {
        let acquired = writer.acquire(request(number), Offset::new(end), NOW).unwrap();
        (acquired.epoch.get(), acquired.end.get())
    }

    fn campaign(writer: &mut Writer, number: u64, if_epoch: u64) -> Result<Acquired, EpochMismatch> {
        let (if_epoch, session) = (Some(if_epoch), Some(SESSION.into()));
        writer.acquire(stored::AcquireWriter { if_epoch, session, ..request(number) }, Offset::ZERO, NOW)
    }

    #[test]
    fn only_one_of_two_acquisitions_with_the_same_condition_succeeds() {
        let mut writer = Writer::default();
        let first = campaign(&mut writer, 1, 0).unwrap();
        let mismatch = EpochMismatch { current: first.epoch, holder: "holder 1".to_owned() };
        assert_eq!(campaign(&mut writer, 2, 0), Err(mismatch.clone()));
        assert_eq!(campaign(&mut writer, 3, 2), Err(mismatch));
        assert_eq!(campaign(&mut writer, 1, 0), Ok(first), "a repetition is no mismatch");
        assert_eq!(writer.refuses(epoch(1), true), None);
    }

    #[test]
    fn lease_survives_a_snapshot_and_no_late_repetition_revives_it() {
        let mut writer = Writer::default();
        assert_eq!(campaign(&mut writer, 1, 0).unwrap().fenced_session, None);
        assert_eq!(writer.acquire(request(2), Offset::ZERO, NOW).unwrap().fenced_session, Some(SESSION));
        writer.release(&request(2).request_id);
        assert_eq!(writer.lease(), Some(WriterLease { epoch: WriterEpoch::new(1), session: SESSION, user: None }));
        assert_eq!(Writer::from_snapshot(writer.snapshot(), Offset::ZERO).unwrap(), writer);
        writer.release(&request(1).request_id);
        assert_eq!(writer.lease(), None);
        campaign(&mut writer, 1, 0).unwrap();
        assert_eq!(writer.lease(), None, "a late repetition does not bring it back");
    }

    fn epoch(epoch: u64) -> Option<WriterEpoch> {
        Some(WriterEpoch::new(epoch))
    }

    #[test]
    fn each_acquisition_raises_the_epoch_and_fences_the_previous_ones() {
        let mut writer = Writer::default();
        assert_eq!(writer.refuses(None, false), None);
        assert_eq!(acquire(&mut writer, 1, 10), (1, 10));
        assert_eq!(writer.refuses(epoch(1), true), None);
        assert_eq!(acquire(&mut writer, 2, 12), (2, 12));
        let fenced = BatchOutcome::Fenced { current: WriterEpoch::new(2), holder: "holder 2".to_owned() };
        assert_eq!(writer.refuses(epoch(1), false), Some(fenced));
        assert_eq!(writer.refuses(epoch(2), false), None);
    }

    #[test]
    fn only_the_newest_acquisitions_are_remembered() {
        let mut writer = Writer::default();
        for request in 0..=REMEMBERED_ACQUISITIONS as u64 {
            acquire(&mut writer, request, request);
        }
        assert_eq!(acquire(&mut writer, 1, 99), (2, 1));
        assert_eq!(acquire(&mut writer, 0, 99), (REMEMBERED_ACQUISITIONS as u64 + 2, 99));
    }

    #[test]
    fn snapshot_round_trips_and_an_invalid_one_is_refused() {
        let mut writer = Writer::default();
        assert_eq!(writer.snapshot(), None);
        acquire(&mut writer, 1, 10);
        acquire(&mut writer, 2, 12);
        let snapshot = writer.snapshot();
        assert_eq!(Writer::from_snapshot(snapshot.clone(), Offset::new(12)).unwrap(), writer);
        Writer::from_snapshot(snapshot.clone(), Offset::new(11)).unwrap_err();
        let mut last = snapshot.clone().unwrap();
        last.epoch = u64::MAX;
        Writer::from_snapshot(Some(last), Offset::new(12)).unwrap_err();
        let mut behind = snapshot.unwrap();
        behind.epoch = 1;
        Writer::from_snapshot(Some(behind), Offset::new(12)).unwrap_err();
    }
}
