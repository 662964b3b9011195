//! Producer id, epoch and sequences of batches.

use quipu_protocol::batch::{Producer as Stamp, with_producer};
use quipu_protocol::{LogId, ProducerEpoch, ProducerId, Sequence};

use super::{Batch, BatchState, SendQueue};

/// A producer id, its epoch and the sequence of the next record.
#[derive(Clone, Copy, Debug)]
pub(super) struct Identity {
    id: ProducerId,
    epoch: ProducerEpoch,
    next: Sequence,
}

impl SendQueue {
    /// Remembers the log's id, from a response or from the caller. Later ids are ignored, and so is 0, which stands for
    /// a missing id on the wire.
    pub(in crate::producer) fn set_log_id(&mut self, log: LogId) {
        if self.log_id.is_none() && log.get() != 0 {
            self.log_id = Some(log);
        }
    }

    /// Sets a new producer id, and assigns it to all waiting batches.
    pub(in crate::producer) fn set_producer_id(&mut self, id: ProducerId) {
        self.identity = Some(Identity { id, epoch: ProducerEpoch::new(0), next: Sequence::new(0) });
        self.restamp();
    }

    /// Starts the next epoch. If there is none left, a new producer id is needed.
    pub(super) fn next_epoch(&mut self) {
        self.identity = self.identity.and_then(|identity| {
            let epoch = identity.epoch.get().checked_add(1)?;
            Some(Identity { epoch: ProducerEpoch::new(epoch), next: Sequence::new(0), ..identity })
        });
        self.restamp();
    }

    /// Assigns new sequences to all unsettled batches, which are then sent from the beginning.
    /// Requires that no earlier copy of them can be appended any more.
    pub(super) fn restamp(&mut self) {
        self.fail_successors();
        self.all_off_stream();
        self.sent.retain(|sent| sent.state == BatchState::Pending);
        for sent in &mut self.sent {
            sent.unconfirmed = 0;
            if let Some(identity) = &mut self.identity {
                identity.stamp(&mut sent.batch);
            }
        }
        self.cursor = 0;
        self.paused = false;
        self.signal_flushes();
    }
}

impl Identity {
    /// Assigns the next sequence to `batch`.
    pub(super) fn stamp(&mut self, batch: &mut Batch) {
        let stamp = Stamp { id: self.id, epoch: self.epoch, sequence: self.next };
        batch.bytes = with_producer(std::mem::take(&mut batch.bytes), Some(stamp));
        self.next = self.next.advance(batch.count);
    }
}
