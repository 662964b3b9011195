//! Failures of a node's key-value store.

use std::sync::Arc;

use parking_lot::Mutex;
use quipu_protocol::environment::Random;
use quipu_storage::MemoryKv;
use quipu_storage::kv::KvOperation;

use super::random::SeededRandom;

/// Behaviour of a host's key-value store, independent of its contents. Outlives the processes of
/// its host.
pub(crate) struct KvBehaviour {
    /// Not used while no operation may fail.
    random: SeededRandom,
    failing: Mutex<Option<Failing>>,
}

/// Operations that fail.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Failing {
    /// Access of the operations that fail; `None`: all operations.
    pub(crate) only: Option<Access>,
    /// One operation in this many fails.
    pub(crate) one_in: u64,
}

/// Access of an operation.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Access {
    /// Looks up keys.
    Read,
    /// Writes or flushes.
    Write,
}

impl KvBehaviour {
    pub(crate) fn new(random: SeededRandom) -> Arc<Self> {
        Arc::new(Self { random, failing: Mutex::new(None) })
    }

    /// Sets the operations that fail from now on.
    pub(crate) fn fail(&self, failing: Option<Failing>) {
        *self.failing.lock() = failing;
    }

    /// Lets this object decide which operations of `kv` fail.
    pub(crate) fn rule(self: &Arc<Self>, kv: &MemoryKv) {
        let behaviour = Arc::clone(self);
        kv.set_faults(move |operation| behaviour.fails(operation));
    }

    fn fails(&self, operation: KvOperation) -> bool {
        let failing = *self.failing.lock();
        let Some(Failing { only, one_in }) = failing else { return false };
        let access = if operation == KvOperation::Read { Access::Read } else { Access::Write };
        let random: &dyn Random = &self.random;
        only.is_none_or(|only| only == access) && random.below(one_in.max(1)) == 0
    }
}

#[cfg(test)]
mod tests {
    use quipu_storage::Kv;
    use quipu_storage::kv::{Batch, Space};

    use super::*;

    #[test]
    fn injected_faults_of_a_store_end_on_request() {
        let (kv, behaviour) = (MemoryKv::new(), KvBehaviour::new(SeededRandom::new(1, 1)));
        behaviour.rule(&kv);
        let read = || kv.get(Space::State, &[1]);
        read().expect("nothing fails yet");
        behaviour.fail(Some(Failing { only: Some(Access::Write), one_in: 1 }));
        kv.write(Batch::new()).expect_err("writes fail");
        kv.flush().expect_err("and so do flushes");
        read().expect("reads do not");
        behaviour.fail(Some(Failing { only: None, one_in: 3 }));
        let failed = (0..300).filter(|_| read().is_err()).count();
        assert!((50..150).contains(&failed), "{failed} of 300 reads failed, and one in three should");
        behaviour.fail(None);
        read().expect("nothing fails any more");
    }
}
