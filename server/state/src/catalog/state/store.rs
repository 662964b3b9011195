//! The id of the cluster's object store. A recovered cluster keeps it.

use std::num::NonZeroU64;

use quipu_formats::stored;

use super::Catalog;
use crate::catalog::changes::Affected;

/// A random number that tells one object store from all others.
#[derive(Clone, Copy, Debug, PartialEq, Eq, derive_more::Display)]
#[display("{:016x}", _0.get())]
pub struct StoreId(NonZeroU64);

impl StoreId {
    /// Returns `None` for 0.
    pub fn new(id: u64) -> Option<Self> {
        NonZeroU64::new(id).map(Self)
    }

    /// Makes an id from a random number. The lowest bit is set, so that the id is never 0.
    pub fn from_random(number: u64) -> Self {
        Self(NonZeroU64::MIN | number)
    }

    /// Returns the id as a number, which is never 0.
    pub fn get(self) -> u64 {
        self.0.get()
    }
}

impl Catalog {
    /// Id of the object store; `None` before the first upload.
    pub fn store(&self) -> Option<StoreId> {
        self.store
    }

    /// Changes the store's id from `change.former` to `change.id`, where 0 stands for no id. Returns false, and changes
    /// nothing, if another node has changed the id first.
    pub(super) fn set_store(&mut self, change: stored::SetStore) -> bool {
        if self.store != StoreId::new(change.former) {
            return false;
        }
        self.store = StoreId::new(change.id);
        self.changed(Affected::NoLog);
        true
    }
}
