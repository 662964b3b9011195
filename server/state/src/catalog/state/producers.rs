//! Producer ids. They follow the catalog's time, and none is issued twice.

use quipu_formats::peer::ProducersAllocated;
use quipu_formats::stored;
use quipu_protocol::{ApiError, ProducerId, Timestamp};

use super::{Catalog, Outcome};
use crate::catalog::MAX_PRODUCER_BLOCK;
use crate::log::next_producer_id;

impl Catalog {
    /// First producer id that has not been issued, according to this copy of the catalog.
    pub fn next_producer(&self) -> ProducerId {
        ProducerId::new(self.next_producer)
    }

    /// Returns a producer id above all that can have been issued so far, provided that no clock is more than `skew_ms`
    /// ahead.
    ///
    /// The bound follows from the time, because this copy of the catalog may lack the last ids. It uses the later of
    /// `now` and the catalog's time, which may have jumped ahead.
    pub fn unissued_producer(&self, now: Timestamp, skew_ms: i64) -> ProducerId {
        let latest = self.time.max(now).get().saturating_add(skew_ms);
        next_producer_id(ProducerId::new(self.next_producer), Timestamp::new(latest))
    }

    /// Issues a block of consecutive producer ids.
    pub(super) fn allocate_producers(&mut self, request: stored::AllocateProducers) -> Outcome {
        if !(1..=MAX_PRODUCER_BLOCK).contains(&request.count) {
            let limit = u64::from(MAX_PRODUCER_BLOCK);
            return Outcome::Error(ApiError::too_large("max_producer_block", limit, request.count.into()));
        }
        let first = next_producer_id(ProducerId::new(self.next_producer), self.time).get();
        let Some(next) = first.checked_add(request.count.into()) else {
            return Outcome::Error(ApiError::unavailable("all producer ids have been allotted"));
        };
        self.next_producer = next;
        Outcome::Producers(ProducersAllocated { first, count: request.count, allocated_at: self.time.get() })
    }
}
