//! Counters of the services since the node started, updated with each answer.

use std::sync::atomic::{AtomicU64, Ordering};

use quipu_protocol::refusals::NAMES;
use quipu_protocol::v1;
use quipu_protocol::v1::error::Kind;
use quipu_state::Appended;

use super::activity::Activity;
use super::read::Records;

/// All counters.
#[derive(Default)]
pub(crate) struct Metrics {
    /// Acknowledged appends, and their records and bytes.
    pub(crate) appends: Count,
    pub(crate) appended_records: Count,
    pub(crate) appended_bytes: Count,
    /// Acknowledged appends that repeated an earlier one.
    pub(crate) duplicates: Count,
    /// Appends that were not acknowledged.
    pub(crate) append_errors: Errors,
    /// Read streams that were started, and the batches and bytes sent on them.
    pub(crate) reads: Count,
    pub(crate) read_batches: Count,
    pub(crate) read_bytes: Count,
    /// Bytes of batches and chunks that were sent by background reads.
    pub(crate) background_bytes: Count,
    /// Read streams that were rejected, or ended by an error.
    pub(crate) read_errors: Errors,
    pub(crate) fetches: FetchCounts,
    pub(crate) activity: Activity,
}

/// Counters of Kafka's fetches.
#[derive(Default)]
pub(crate) struct FetchCounts {
    /// Bytes of batches for consumers whose rack is this node's zone.
    pub(crate) same_zone_bytes: Count,
    /// Bytes of batches for consumers with another rack.
    pub(crate) other_zone_bytes: Count,
    /// Bytes of batches for consumers without a rack.
    pub(crate) unknown_zone_bytes: Count,
    /// Partitions for which a consumer was referred to a replica in its rack.
    pub(crate) referrals: Count,
}

/// A counter, which only grows.
#[derive(Default)]
pub(crate) struct Count(AtomicU64);

/// Number of errors of each kind, in the order of [`NAMES`]. The last one counts errors without a kind.
pub(crate) struct Errors([Count; NAMES.len() + 1]);

impl Default for Errors {
    fn default() -> Self {
        Self(std::array::from_fn(|_| Count::default()))
    }
}

impl Metrics {
    /// Counts an answered append. `bytes` is the size of its batch, which is counted only if the append has succeeded.
    pub(crate) fn append(&self, bytes: usize, outcome: &Result<Appended, v1::Error>) {
        match outcome {
            Ok(appended) => {
                self.appends.add(1);
                self.appended_records.add(appended.range.count());
                self.appended_bytes.add(bytes as u64);
                self.duplicates.add(u64::from(appended.duplicate));
            }
            Err(error) => self.append_errors.add(error),
        }
    }

    /// Returns the sums that a node reports to its cluster.
    pub(crate) fn counters(&self) -> v1::ServiceCounters {
        v1::ServiceCounters {
            appends: self.appends.get(),
            appended_records: self.appended_records.get(),
            appended_bytes: self.appended_bytes.get(),
            append_errors: self.append_errors.by_reason().map(|(_, count)| count).sum(),
            reads: self.reads.get(),
            read_batches: self.read_batches.get(),
            read_bytes: self.read_bytes.get(),
        }
    }

    /// Counts a started or rejected read.
    pub(crate) fn read<T>(&self, started: &Result<T, v1::Error>) {
        match started {
            Ok(_) => self.reads.add(1),
            Err(error) => self.read_errors.add(error),
        }
    }

    /// Counts an answer of a read stream, or its error.
    pub(super) fn read_answer(&self, answer: &Result<Records, v1::Error>) {
        match answer {
            Ok(Records { message, .. }) => {
                self.read_batches.add(message.batches.len() as u64);
                self.read_bytes.add(message.batches.iter().map(|batch| batch.len() as u64).sum());
            }
            Err(error) => self.read_errors.add(error),
        }
    }
}

impl Count {
    pub(crate) fn add(&self, amount: u64) {
        self.0.fetch_add(amount, Ordering::Relaxed);
    }

    /// Present value.
    pub(crate) fn get(&self) -> u64 {
        self.0.load(Ordering::Relaxed)
    }
}

impl Errors {
    pub(super) fn add(&self, error: &v1::Error) {
        let name = error.kind.as_ref().map(Kind::refusal).map(|refusal| refusal.name);
        let index = NAMES.iter().position(|candidate| Some(*candidate) == name).unwrap_or(NAMES.len());
        self.0[index].add(1);
    }

    /// Each kind of error and the number of errors.
    pub(crate) fn by_reason(&self) -> impl Iterator<Item = (&'static str, u64)> + '_ {
        NAMES.iter().copied().chain(["other"]).zip(&self.0).map(|(reason, count)| (reason, count.get()))
    }
}

#[cfg(test)]
mod tests {
    use quipu_protocol::{Offset, OffsetRange};

    use super::*;

    #[test]
    fn appends_are_counted_by_outcome() {
        let metrics = Metrics::default();
        let range = OffsetRange::new(Offset::new(7), Offset::new(10));
        metrics.append(100, &Ok(Appended { range, duplicate: false, append_time: None }));
        metrics.append(50, &Ok(Appended { range, duplicate: true, append_time: None }));
        metrics.append(999, &Err(v1::Error::overloaded("append_queue_bytes", 1)));
        metrics.append(999, &Err(v1::Error::unavailable("nobody leads")));
        metrics.append(0, &Err(v1::Error::unavailable("nobody leads")));
        assert_eq!((metrics.appends.get(), metrics.duplicates.get()), (2, 1));
        assert_eq!((metrics.appended_records.get(), metrics.appended_bytes.get()), (6, 150));
        let errors: Vec<_> = metrics.append_errors.by_reason().filter(|(_, count)| *count > 0).collect();
        assert_eq!(errors, [("overloaded", 1), ("unavailable", 2)]);
    }
}
