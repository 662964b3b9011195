//! Limits the HTTP connections so that a probe always gets its answer.
//!
//! ```text
//!   accepted ─▶ waiting ─┬─ a probe ──────────▶ answered at once
//!                  │     └─ any other request ─▶ gets one of the limited places, or 503
//!                  └ too many wait: one of the busiest address is closed
//! ```
//!
//! A probe needs no place. It could only be closed while it waits, and it sends its request at once.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::{Arc, OnceLock};

use parking_lot::Mutex;
use tokio::sync::OwnedSemaphorePermit;
use tokio_util::sync::CancellationToken;

use crate::listener::{ConnectionLimit, Newcomers};

/// The connections of one HTTP address.
pub(super) struct Admission {
    places: ConnectionLimit,
    max_waiting: u64,
    waiting: Mutex<Waiting>,
}

#[derive(Default)]
struct Waiting {
    last_number: u64,
    newcomers: Newcomers,
    /// The address of each newcomer, and the token that closes it.
    by_number: BTreeMap<u64, (IpAddr, CancellationToken)>,
}

/// One connection. Dropping it frees its place.
pub(super) struct Ticket {
    admission: Arc<Admission>,
    number: u64,
    /// Cancelled if the connection has to make room for another one.
    pub(super) displaced: CancellationToken,
    place: OnceLock<OwnedSemaphorePermit>,
}

impl Admission {
    pub(super) fn new(places: ConnectionLimit, max_waiting: u64) -> Arc<Self> {
        Arc::new(Self { places, max_waiting, waiting: Mutex::default() })
    }

    /// Adds a connection from `address` to the waiting ones, in place of another if they are too many.
    pub(super) fn arrive(self: &Arc<Self>, address: IpAddr) -> Ticket {
        let mut waiting = self.waiting.lock();
        if waiting.newcomers.count() >= self.max_waiting
            && let Some(number) = waiting.newcomers.first_to_close()
            && let Some(displaced) = waiting.remove(number)
        {
            displaced.cancel();
        }
        waiting.last_number += 1;
        let number = waiting.last_number;
        let displaced = CancellationToken::new();
        waiting.newcomers.insert(address, number);
        waiting.by_number.insert(number, (address, displaced.clone()));
        Ticket { admission: Arc::clone(self), number, displaced, place: OnceLock::new() }
    }
}

impl Waiting {
    fn remove(&mut self, number: u64) -> Option<CancellationToken> {
        let (address, displaced) = self.by_number.remove(&number)?;
        self.newcomers.remove(address, number);
        Some(displaced)
    }
}

impl Ticket {
    /// Takes a place for the connection's request. Returns false if none is free.
    pub(super) fn take_place(&self) -> bool {
        let Some(place) = self.admission.places.admit() else { return false };
        self.place.get_or_init(|| place);
        self.admission.waiting.lock().remove(self.number);
        true
    }
}

impl Drop for Ticket {
    fn drop(&mut self) {
        self.admission.waiting.lock().remove(self.number);
    }
}
