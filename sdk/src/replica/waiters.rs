//! Matches the outputs of `apply` with their proposers, by offset. Does no I/O.
//!
//! The acknowledgement of a batch and its records race each other:
//!
//! | first | then |
//! |---|---|
//! | acknowledgement | its commands wait here. If they are next, they are applied without being read back |
//! | records | their outputs wait here, if they have the timestamp of an unsettled batch |
//!
//! The timestamp only limits the outputs that are kept. Records carry no mark of their proposer.

use std::collections::{BTreeMap, VecDeque};

use bytes::Bytes;
use quipu_protocol::{Offset, OffsetRange, Timestamp};
use tokio::sync::{OwnedSemaphorePermit, oneshot};

use crate::{ProposeError, ReadRecord};

/// This replica counts as the only writer after this many of its batches in a row, with no record of another writer
/// between them.
const SOLE_WRITER_BATCHES: u32 = 64;

/// Key and value of a command's record.
#[derive(Clone)]
pub(super) struct Content {
    pub(super) key: Option<Bytes>,
    pub(super) value: Option<Bytes>,
}

impl<T: Into<Bytes>> From<T> for Content {
    fn from(value: T) -> Self {
        Self { key: None, value: Some(value.into()) }
    }
}

/// A command, and the caller that waits for its output.
pub(super) struct Proposal<O> {
    pub(super) command: Content,
    /// The command is appended only if the log ends at this offset. `None` sets no condition.
    pub(super) expected_end: Option<Offset>,
    pub(super) reply: oneshot::Sender<Result<O, ProposeError>>,
}

/// Proposals that are appended together.
pub(super) struct Batch<O> {
    pub(super) timestamp: Timestamp,
    pub(super) proposals: Vec<Proposal<O>>,
    /// Its place among the batches that are not applied yet.
    pub(super) permit: OwnedSemaphorePermit,
}

struct Acknowledged<O> {
    offset: Offset,
    timestamp: Timestamp,
    proposal: Proposal<O>,
    /// The batch's permit. Its last command holds it, so that it is released once the whole batch is applied.
    _permit: Option<OwnedSemaphorePermit>,
}

/// This replica's proposals that wait for their outputs.
pub(super) struct Waiters<O> {
    /// Offset of the next output.
    next: Offset,
    /// Number of unsettled batches of each timestamp.
    unsettled: BTreeMap<Timestamp, usize>,
    /// Outputs of applied records that may belong to an unsettled batch, since they have its timestamp.
    kept: BTreeMap<Offset, (Timestamp, O)>,
    /// Commands that are acknowledged and not applied yet, sorted by offset. Invariant: `offset >= next`.
    acknowledged: VecDeque<Acknowledged<O>>,
    /// End of the last acknowledged batch.
    last_end: Offset,
    /// Number of batches in a row that have begun at the end of the one before.
    adjoining_batches: u32,
    is_stopped: bool,
}

impl<O> Waiters<O> {
    pub(super) fn new(next: Offset) -> Self {
        Self {
            next,
            unsettled: BTreeMap::new(),
            kept: BTreeMap::new(),
            acknowledged: VecDeque::new(),
            last_end: Offset::ZERO,
            adjoining_batches: 0,
            is_stopped: false,
        }
    }

    /// Registers a batch, before it is sent.
    pub(super) fn on_sent(&mut self, timestamp: Timestamp) {
        *self.unsettled.entry(timestamp).or_default() += 1;
    }

    /// Handles the acknowledgement of a batch. A command that is applied already gets its kept output. The others wait
    /// in the order of their offsets.
    pub(super) fn on_appended(&mut self, Batch { timestamp, proposals, permit }: Batch<O>, range: OffsetRange) {
        let adjoins = self.last_end == range.start();
        self.adjoining_batches = if adjoins { self.adjoining_batches.saturating_add(1) } else { 0 };
        self.last_end = range.end();

        let mut permit = Some(permit);
        let place = self.acknowledged.partition_point(|own| own.offset < range.start());
        let later_commands: Vec<_> = self.acknowledged.drain(place..).collect();
        for (position, proposal) in (0..).zip(proposals) {
            let offset = range.start().advance(position);
            if offset < self.next || self.is_stopped {
                let output = self.kept.remove(&offset).map(|(_, output)| output);
                let _ = proposal.reply.send(output.ok_or(ProposeError::OutputLost { offset }));
            } else {
                let _permit = permit.take_if(|_| offset.next() == range.end());
                self.acknowledged.push_back(Acknowledged { offset, timestamp, proposal, _permit });
            }
        }
        self.acknowledged.extend(later_commands);
        self.on_settled(timestamp);
    }

    /// Removes a batch from the unsettled ones.
    pub(super) fn on_settled(&mut self, timestamp: Timestamp) {
        match self.unsettled.get_mut(&timestamp) {
            Some(count) if *count > 1 => *count -= 1,
            _ => {
                self.unsettled.remove(&timestamp);
                self.kept.retain(|_, (kept, _)| *kept != timestamp);
            }
        }
    }

    /// Handles the outputs of the next records, with their offsets and timestamps.
    pub(super) fn on_applied(&mut self, outputs: Vec<(Offset, Timestamp, O)>) {
        for (offset, timestamp, output) in outputs {
            self.next = offset.next();
            if let Some(own) = self.pop_before(self.next) {
                let _ = own.proposal.reply.send(Ok(output));
            } else if self.unsettled.contains_key(&timestamp) {
                self.kept.insert(offset, (timestamp, output));
            }
        }
    }

    /// Handles a state that has moved to `next` without outputs.
    pub(super) fn skip_to(&mut self, next: Offset) {
        self.next = next;
        self.fail_before(next);
    }

    /// Handles a state that will not change any more.
    pub(super) fn stop(&mut self) {
        self.is_stopped = true;
        self.fail_before(Offset::new(u64::MAX));
    }

    fn fail_before(&mut self, end: Offset) {
        while let Some(Acknowledged { offset, proposal, .. }) = self.pop_before(end) {
            let _ = proposal.reply.send(Err(ProposeError::OutputLost { offset }));
        }
    }

    fn pop_before(&mut self, end: Offset) -> Option<Acknowledged<O>> {
        let first = self.acknowledged.front()?;
        if first.offset < end { self.acknowledged.pop_front() } else { None }
    }

    /// The next records of the log, as far as this replica has appended them.
    pub(super) fn own_records(&self) -> VecDeque<ReadRecord> {
        let mut records = VecDeque::with_capacity(self.acknowledged.len());
        for (position, own) in (0..).zip(&self.acknowledged) {
            if own.offset != self.next.advance(position) {
                break;
            }
            records.push_back(record(own.offset, own.timestamp, own.proposal.command.clone()));
        }
        records
    }

    /// True if all recent records of the log are this replica's.
    pub(super) const fn is_sole_writer(&self) -> bool {
        self.adjoining_batches >= SOLE_WRITER_BATCHES
    }

    /// True if the next record may be in a batch of this replica that is not acknowledged yet.
    pub(super) fn may_own_next(&self) -> bool {
        self.acknowledged.is_empty() && !self.unsettled.is_empty()
    }

    /// Stops counting this replica as the only writer.
    pub(super) const fn expect_other_writers(&mut self) {
        self.adjoining_batches = 0;
    }
}

/// The record of a command, as every reader gets it.
pub(super) fn record(offset: Offset, timestamp: Timestamp, Content { key, value }: Content) -> ReadRecord {
    ReadRecord { offset, timestamp, key, value, headers: Vec::new() }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use tokio::sync::Semaphore;

    use super::*;

    const NOW: Timestamp = Timestamp::new(7);

    type Reply = oneshot::Receiver<Result<u64, ProposeError>>;

    /// Acknowledges a batch of two commands at `start`.
    fn acknowledge(waiters: &mut Waiters<u64>, start: u64) -> [Reply; 2] {
        let mut proposals = Vec::new();
        let replies = [(); 2].map(|()| {
            let (reply, output) = oneshot::channel();
            proposals.push(Proposal { command: Bytes::new().into(), expected_end: None, reply });
            output
        });
        let permit = Arc::new(Semaphore::new(1)).try_acquire_owned().unwrap();
        let range = OffsetRange::new(Offset::new(start), Offset::new(start + 2));
        waiters.on_appended(Batch { timestamp: NOW, proposals, permit }, range);
        replies
    }

    /// Applies records whose outputs are their offsets.
    fn apply(waiters: &mut Waiters<u64>, count: u64) {
        waiters.on_applied(
            (waiters.next.get()..)
                .take(count.try_into().unwrap())
                .map(|offset| (Offset::new(offset), NOW, offset))
                .collect(),
        );
    }

    fn outputs(replies: [Reply; 2]) -> [Option<u64>; 2] {
        replies.map(|mut reply| reply.try_recv().expect("answered").ok())
    }

    #[test]
    fn proposer_gets_its_own_output_wherever_the_acknowledgement_arrives() {
        for applied_before in 0..=6 {
            let mut waiters = Waiters::new(Offset::ZERO);
            waiters.on_sent(NOW);
            apply(&mut waiters, applied_before);
            let replies = acknowledge(&mut waiters, 2);
            apply(&mut waiters, 6 - applied_before);
            assert_eq!(outputs(replies), [Some(2), Some(3)]);
            assert!(waiters.kept.is_empty() && waiters.unsettled.is_empty());
        }
    }

    #[test]
    fn own_records_end_at_the_first_one_of_another_writer() {
        let mut waiters = Waiters::new(Offset::ZERO);
        let replies = [5, 0, 2].map(|start| acknowledge(&mut waiters, start));
        assert_eq!(waiters.own_records().len(), 4);
        apply(&mut waiters, 4);
        assert!(waiters.own_records().is_empty());
        apply(&mut waiters, 3);
        assert_eq!(replies.map(outputs), [[5, 6], [0, 1], [2, 3]].map(|pair| pair.map(Some)));
    }

    #[test]
    fn command_within_a_checkpoint_has_no_output() {
        let mut waiters = Waiters::new(Offset::ZERO);
        let early = acknowledge(&mut waiters, 4);
        waiters.skip_to(Offset::new(5));
        let late = acknowledge(&mut waiters, 0);
        apply(&mut waiters, 1);
        assert_eq!([outputs(early), outputs(late)], [[None, Some(5)], [None, None]]);
    }
}
