//! An ordered map that loses unflushed changes at a power cut.
//!
//! ```text
//!   durable ──unflushed batches, in order──► live
//! ```
//!
//! A power cut keeps `durable` and some prefix of the later batches, like an engine without a write-ahead log that
//! may flush early. [`Kv::reopen`] after a failed write ([`MemoryKv::set_faults`]) keeps only `durable`.

use std::collections::BTreeMap;
use std::io;
use std::ops::Bound;
use std::sync::Arc;

use bytes::Bytes;
use parking_lot::{Mutex, MutexGuard};
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};

use super::{Batch, Change, Kv, KvError, Space};

/// A [`Kv`] in memory.
pub struct MemoryKv {
    state: Mutex<StoreState>,
}

/// Kind of an operation that may be made to fail.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum KvOperation {
    /// [`Kv::get`], [`Kv::scan`] or [`Kv::last_before`].
    Read,
    /// [`Kv::write`].
    Write,
    /// [`Kv::flush`].
    Flush,
}

/// Decides whether an operation fails.
type Faults = Box<dyn FnMut(KvOperation) -> bool + Send>;

/// Failure that an engine must recover from.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Failure {
    /// A read failed: nothing is lost.
    Read,
    /// A write or a flush failed: the engine has to be opened again.
    Write,
    /// Nothing that the store holds can be read.
    Spoiled,
}

#[derive(Default)]
struct StoreState {
    faults: Option<Faults>,
    /// The worst failure since the last call of [`Kv::reopen`].
    failure: Option<Failure>,
    losses: u64,
    live: Pairs,
    durable: Pairs,
    unflushed: Vec<Batch>,
    unflushed_bytes: u64,
    flushed_bytes: u64,
    closed: bool,
}

type Pairs = BTreeMap<Space, BTreeMap<Bytes, Bytes>>;

impl MemoryKv {
    /// An empty store.
    pub fn new() -> Self {
        Self::of(Pairs::new())
    }

    /// Calls `fails` for each operation from now on, which fails if the result is true.
    /// After a failed write or flush, [`Kv::reopen`] drops all unflushed changes.
    /// `fails` must not use the store.
    pub fn set_faults(&self, fails: impl FnMut(KvOperation) -> bool + Send + 'static) {
        self.state.lock().faults = Some(Box::new(fails));
    }

    /// Removes the faults, so that operations succeed again.
    pub fn clear_faults(&self) {
        self.state.lock().faults = None;
    }

    /// Makes every operation fail until [`Kv::reopen`], which begins with an empty
    /// store, as after damage to an engine's files.
    pub fn spoil(&self) {
        self.state.lock().failure = Some(Failure::Spoiled);
    }

    fn of(durable: Pairs) -> Self {
        Self { state: Mutex::new(StoreState { live: durable.clone(), durable, ..StoreState::default() }) }
    }

    /// The store as found after a power cut: the state after some prefix of
    /// the batches that holds at least everything flushed, chosen by `seed`.
    /// Closes this one; may be called again with another seed.
    #[must_use]
    pub fn lose_unflushed(&self, seed: u64) -> Self {
        self.state.lock().closed = true;
        self.copy(seed)
    }

    /// Like [`lose_unflushed`](Self::lose_unflushed), but this store stays usable.
    #[must_use]
    pub fn copy(&self, seed: u64) -> Self {
        let mut rng = StdRng::seed_from_u64(seed);
        let state = self.state.lock();
        if state.failure == Some(Failure::Spoiled) {
            return Self::new();
        }
        let kept = match rng.random_range(0..3) {
            0 => 0,
            _ => rng.random_range(0..=state.unflushed.len()),
        };
        let mut surviving = state.durable.clone();
        for batch in &state.unflushed[..kept] {
            apply(&mut surviving, batch);
        }
        Self::of(surviving)
    }

    fn open(&self) -> Result<MutexGuard<'_, StoreState>, KvError> {
        let state = self.state.lock();
        if state.closed { Err(KvError::Closed) } else { Ok(state) }
    }

    /// Locks the store for an operation, or makes the operation fail.
    fn begin(&self, operation: KvOperation) -> Result<MutexGuard<'_, StoreState>, KvError> {
        let mut state = self.open()?;
        if state.faults.as_mut().is_some_and(|fails| fails(operation)) {
            let failure = if operation == KvOperation::Read { Failure::Read } else { Failure::Write };
            state.failure = state.failure.max(Some(failure));
        } else if state.failure != Some(Failure::Spoiled) {
            return Ok(state);
        }
        let operation = match operation {
            KvOperation::Read => "read",
            KvOperation::Write => "write a batch",
            KvOperation::Flush => "flush",
        };
        Err(KvError::Engine { operation, source: Arc::new(io::Error::other("simulated failure")) })
    }
}

impl Default for MemoryKv {
    fn default() -> Self {
        Self::new()
    }
}

impl StoreState {
    fn flush(&mut self) {
        for batch in self.unflushed.drain(..) {
            apply(&mut self.durable, &batch);
        }
        self.flushed_bytes += std::mem::take(&mut self.unflushed_bytes);
    }

    fn range<'a>(
        &'a self,
        space: Space,
        bounds: (Bound<&[u8]>, Bound<&[u8]>),
    ) -> impl DoubleEndedIterator<Item = (Bytes, Bytes)> + use<'a> {
        let pairs = self.live.get(&space).map(|pairs| pairs.range::<[u8], _>(bounds));
        pairs.into_iter().flatten().map(|(key, value)| (key.clone(), value.clone()))
    }
}

impl Kv for MemoryKv {
    fn get(&self, space: Space, key: &[u8]) -> Result<Option<Bytes>, KvError> {
        Ok(self.begin(KvOperation::Read)?.live.get(&space).and_then(|pairs| pairs.get(key)).cloned())
    }

    fn scan(&self, space: Space, start: &[u8], end: &[u8], limit: usize) -> Result<Vec<(Bytes, Bytes)>, KvError> {
        let state = self.begin(KvOperation::Read)?;
        if start >= end {
            return Ok(Vec::new());
        }
        Ok(state.range(space, (Bound::Included(start), Bound::Excluded(end))).take(limit).collect())
    }

    fn last_before(&self, space: Space, lower: &[u8], key: &[u8]) -> Result<Option<(Bytes, Bytes)>, KvError> {
        let state = self.begin(KvOperation::Read)?;
        if lower > key {
            return Ok(None);
        }
        Ok(state.range(space, (Bound::Included(lower), Bound::Included(key))).next_back())
    }

    fn write(&self, batch: Batch) -> Result<(), KvError> {
        let mut state = self.begin(KvOperation::Write)?;
        batch.check_losses(state.losses)?;
        apply(&mut state.live, &batch);
        state.unflushed_bytes += size(&batch);
        state.unflushed.push(batch);
        Ok(())
    }

    fn flush(&self) -> Result<(), KvError> {
        self.begin(KvOperation::Flush)?.flush();
        Ok(())
    }

    fn bytes_written(&self) -> u64 {
        self.state.lock().flushed_bytes
    }

    fn has_failed(&self) -> bool {
        self.state.lock().failure.is_some()
    }

    fn reopen(&self, _: &dyn Fn()) -> Result<(), KvError> {
        let mut state = self.open()?;
        match state.failure.take() {
            None | Some(Failure::Read) => return Ok(()),
            Some(Failure::Write) => {}
            Some(Failure::Spoiled) => state.durable.clear(),
        }
        state.live = state.durable.clone();
        state.unflushed.clear();
        state.unflushed_bytes = 0;
        state.losses += 1;
        Ok(())
    }

    fn losses(&self) -> u64 {
        self.state.lock().losses
    }

    fn close(&self) -> Result<(), KvError> {
        let mut state = self.open()?;
        state.flush();
        state.closed = true;
        Ok(())
    }
}

fn apply(pairs: &mut Pairs, batch: &Batch) {
    for change in batch.changes() {
        match change {
            Change::Put { space, key, value } => {
                pairs.entry(*space).or_default().insert(key.clone(), value.clone());
            }
            Change::Delete { space, key } => {
                pairs.entry(*space).or_default().remove(key);
            }
            Change::DeleteRange { space, start, end } => {
                let pairs = pairs.entry(*space).or_default();
                let gone: Vec<_> = pairs.range(start.clone()..end.clone()).map(|(key, _)| key.clone()).collect();
                for key in gone {
                    pairs.remove(&key);
                }
            }
        }
    }
}

fn size(batch: &Batch) -> u64 {
    let sizes = batch.changes().iter().map(|change| match change {
        Change::Put { key, value, .. } => key.len() + value.len(),
        Change::Delete { key, .. } => key.len(),
        Change::DeleteRange { start, end, .. } => start.len() + end.len(),
    });
    sizes.map(|size| size as u64).sum()
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use super::{Batch, Kv, KvError, KvOperation, MemoryKv, Space};
    use crate::kv::conformance;

    #[test]
    fn store_passes_the_conformance_tests() {
        conformance::run_all(|| (Arc::new(MemoryKv::new()), ()));
    }

    fn put(kv: &MemoryKv, space: Space, number: u8) {
        let mut batch = Batch::new();
        batch.put(space, vec![number], vec![number]);
        kv.write(batch).expect("a write");
    }

    #[test]
    fn failed_store_is_recovered_without_unflushed_writes() {
        let kv = MemoryKv::new();
        put(&kv, Space::State, 1);
        kv.flush().expect("a flush");
        put(&kv, Space::State, 2);
        let mut failing = 1;
        kv.set_faults(move |operation| operation == KvOperation::Write && std::mem::take(&mut failing) > 0);
        assert!(kv.write(Batch::new()).is_err() && kv.has_failed());
        let mut late = Batch::new();
        late.expect_losses(kv.losses());
        let holds = |number: u8| kv.get(Space::State, &[number]).expect("a read").is_some();
        assert!(holds(1) && holds(2), "reads still succeed");
        kv.reopen(&|| ()).expect("recovered");
        assert!(holds(1) && !holds(2) && !kv.has_failed());
        assert!(matches!(kv.write(late), Err(KvError::Lost)));
        kv.spoil();
        assert!(kv.get(Space::State, &[1]).is_err());
        kv.reopen(&|| ()).expect("recovered");
        assert!(!holds(1));
        assert_eq!(kv.losses(), 2);
    }

    #[test]
    fn power_cut_keeps_flushed_batches_and_a_prefix_of_the_others() {
        let mut lengths = std::collections::BTreeSet::new();
        for seed in 0..200 {
            let kv = MemoryKv::new();
            (0..4).for_each(|number| put(&kv, Space::ALL[usize::from(number) % 3], number));
            kv.flush().expect("a flush");
            (4..10).for_each(|number| put(&kv, Space::ALL[usize::from(number) % 3], number));
            let left = kv.lose_unflushed(seed);
            let holds = |number: u8| {
                let space = Space::ALL[usize::from(number) % 3];
                left.get(space, &[number]).expect("a read").is_some()
            };
            let length = (0..10).take_while(|number| holds(*number)).count();
            assert!(length >= 4, "seed {seed} lost something flushed");
            assert!(!(0..10).skip(length).any(holds), "seed {seed} left a gap");
            lengths.insert(length);
            assert!(kv.get(Space::Index, &[0]).is_err(), "the store outlived its power");
        }
        assert_eq!(lengths, (4..=10).collect(), "some prefixes are never left");
    }
}
