//! A key-value store that can refuse to remove the states of replicas, so that a removal stops
//! halfway. It can also refuse to read them, so that no replica starts.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use bytes::Bytes;
use quipu_storage::kv::Change;
use quipu_storage::{Batch, Kv, KvError, MemoryKv, Space};

/// See the module.
pub(crate) struct FailingKv {
    pub(crate) kv: Arc<MemoryKv>,
    pub(crate) keeps_states: Arc<AtomicBool>,
    pub(crate) hides_states: Arc<AtomicBool>,
}

fn refusal(operation: &'static str) -> KvError {
    KvError::Engine { operation, source: Arc::new(std::io::Error::other("it is stubborn")) }
}

impl Kv for FailingKv {
    fn get(&self, space: Space, key: &[u8]) -> Result<Option<Bytes>, KvError> {
        if space == Space::State && self.hides_states.load(Ordering::SeqCst) {
            return Err(refusal("read a state"));
        }
        self.kv.get(space, key)
    }

    fn scan(&self, space: Space, start: &[u8], end: &[u8], limit: usize) -> Result<Vec<(Bytes, Bytes)>, KvError> {
        self.kv.scan(space, start, end, limit)
    }

    fn last_before(&self, space: Space, lower: &[u8], key: &[u8]) -> Result<Option<(Bytes, Bytes)>, KvError> {
        self.kv.last_before(space, lower, key)
    }

    fn write(&self, batch: Batch) -> Result<(), KvError> {
        let removes = |change: &Change| matches!(change, Change::Delete { space: Space::State, .. });
        if self.keeps_states.load(Ordering::SeqCst) && batch.changes().iter().any(removes) {
            return Err(refusal("remove a state"));
        }
        self.kv.write(batch)
    }

    fn flush(&self) -> Result<(), KvError> {
        self.kv.flush()
    }

    fn bytes_written(&self) -> u64 {
        self.kv.bytes_written()
    }

    fn has_failed(&self) -> bool {
        self.kv.has_failed()
    }

    fn reopen(&self, meanwhile: &dyn Fn()) -> Result<(), KvError> {
        self.kv.reopen(meanwhile)
    }

    fn losses(&self) -> u64 {
        self.kv.losses()
    }

    fn close(&self) -> Result<(), KvError> {
        self.kv.close()
    }
}
