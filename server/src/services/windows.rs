//! Appends in flight on all Append streams of a node.
//!
//! Each stream has a window with its own limits. A Kafka connection has one too, in which each of its unanswered
//! requests counts as an append.
//!
//! The sum of all windows is limited as well. While it is at its limit, an Append stream keeps only one append in
//! flight, and the clients of both protocols take turns before a [large](LARGE_BYTES) request is received.
//!
//! The windows of one user have a *share* of half that limit, at which they wait in the same way. A user's last request
//! may exceed the share. That excess does not count for the node, so that no single user can make the others wait.
//!
//! A gRPC call that waits for memory is not free either: its client fills the flow-control window of HTTP/2. So such a
//! call needs a [`Place`], and their number is limited for the node and for each user. Without a place, requests are
//! refused as overloaded, and their client repeats them. Kafka's connections wait in the buffers of the kernel.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicI64, AtomicU64, Ordering};
use std::sync::{Arc, Weak};

use quipu_protocol::{UserName, v1};
use quipu_raft::Gauge;
use tokio::sync::{Mutex, MutexGuard, Notify, OwnedSemaphorePermit, Semaphore};

use super::MAX_BATCH_BYTES;
use crate::config::Settings;

/// Size above which memory is reserved for a request before it is received, in bytes.
pub(crate) const LARGE_BYTES: usize = 64 << 10;

/// Size of a request that every node accepts, however little memory it has, in bytes.
pub(crate) const ALWAYS_ACCEPTED_BYTES: usize = 8 << 20;

/// Smallest number of places on a node.
const MIN_PLACES: usize = 8;

/// Sums over all streams.
pub(crate) struct Windows {
    of_node: Budget,
    /// The share of each user who has a window.
    shares: parking_lot::Mutex<BTreeMap<UserName, Weak<Budget>>>,
    streams: AtomicU64,
    appends: AtomicU64,
    bytes: AtomicU64,
}

/// A limited sum of bytes.
struct Budget {
    max_bytes: i64,
    /// The node's sum may be negative for a moment, because a share and the node are changed one after the other.
    bytes: AtomicI64,
    /// Held by the connection whose request is next. The others wait in the order of their arrival.
    turn: Mutex<()>,
    /// Notified when `bytes` falls below `max_bytes`.
    on_room: Notify,
    /// The free places, of `max_places`.
    places: Arc<Semaphore>,
    max_places: usize,
}

/// The right of a gRPC call to wait for memory, until this is dropped.
pub(crate) struct Place {
    _of_user: Option<OwnedSemaphorePermit>,
    _of_node: OwnedSemaphorePermit,
}

/// The appends in flight on one stream. They also count in the node's [`Windows`], until they are removed or this is
/// dropped.
pub(crate) struct Window {
    all: Arc<Windows>,
    /// `None` while the stream's user is unknown, and on a node without logins.
    share: Option<Arc<Budget>>,
    pub(crate) appends: usize,
    pub(crate) bytes: usize,
}

impl Budget {
    fn new(max_bytes: i64, max_places: usize) -> Self {
        let places = Arc::new(Semaphore::new(max_places));
        Self { max_bytes, bytes: AtomicI64::new(0), turn: Mutex::default(), on_room: Notify::new(), places, max_places }
    }

    fn take_place(&self) -> Result<OwnedSemaphorePermit, v1::Error> {
        let place = Arc::clone(&self.places).try_acquire_owned();
        place.map_err(|_| self.overloaded())
    }

    fn overloaded(&self) -> v1::Error {
        v1::Error::overloaded("server.append_buffer_bytes", self.max_bytes.unsigned_abs())
    }

    fn is_full(&self) -> bool {
        self.bytes.load(Ordering::Relaxed) >= self.max_bytes
    }

    /// Waits until the sum is below its limit. The caller adds its request before it drops the result.
    async fn take_turn(&self) -> MutexGuard<'_, ()> {
        let turn = self.turn.lock().await;
        while self.is_full() {
            self.on_room.notified().await;
        }
        turn
    }

    /// Adds `change` to the sum. Returns the part of the change that lies below the limit.
    fn add(&self, change: i64) -> i64 {
        let before = self.bytes.fetch_add(change, Ordering::Relaxed);
        let after = before + change;
        if before >= self.max_bytes && after < self.max_bytes {
            self.on_room.notify_one();
        }
        after.min(self.max_bytes) - before.min(self.max_bytes)
    }
}

impl Windows {
    /// Creates the sums, with a limit of `max_bytes` for all appends together. The calls that wait may buffer as much
    /// again, each up to `stream_window_bytes`.
    pub(crate) fn new(max_bytes: u64, stream_window_bytes: u32) -> Arc<Self> {
        let places = usize::try_from(max_bytes / u64::from(stream_window_bytes)).unwrap_or(Semaphore::MAX_PERMITS);
        Arc::new(Self {
            of_node: Budget::new(signed(max_bytes), places.max(MIN_PLACES)),
            shares: parking_lot::Mutex::default(),
            streams: AtomicU64::new(0),
            appends: AtomicU64::new(0),
            bytes: AtomicU64::new(0),
        })
    }

    /// Returns the size limit of a request with records, in bytes. A node with little memory cannot hold the largest
    /// batch.
    pub(crate) fn max_request_bytes(&self) -> usize {
        let max_bytes = usize::try_from(self.of_node.max_bytes).unwrap_or(usize::MAX);
        max_bytes.clamp(ALWAYS_ACCEPTED_BYTES, MAX_BATCH_BYTES)
    }

    fn share_of(&self, user: &UserName) -> Arc<Budget> {
        let mut shares = self.shares.lock();
        if let Some(share) = shares.get(user).and_then(Weak::upgrade) {
            return share;
        }
        shares.retain(|_, share| share.strong_count() > 0);
        let share = Arc::new(Budget::new(self.of_node.max_bytes / 2, self.of_node.max_places / 2));
        shares.insert(user.clone(), Arc::downgrade(&share));
        share
    }

    /// Returns the sums, and the limits for this number of streams.
    pub(crate) fn footprint(&self, settings: &Settings) -> [Gauge; 2] {
        let streams = self.streams.load(Ordering::Relaxed);
        // A stream accepts another append as long as it is below its limit, so it can exceed the limit by one batch.
        let bytes = settings.append_stream_bytes.saturating_add(MAX_BATCH_BYTES as u64);
        let gauge = |name, value: &AtomicU64, per_stream: u64| Gauge {
            name,
            value: value.load(Ordering::Relaxed),
            bound: streams.saturating_mul(per_stream),
        };
        [
            gauge("append-stream-appends", &self.appends, settings.append_stream_appends),
            gauge("append-stream-bytes", &self.bytes, bytes),
        ]
    }
}

impl Window {
    /// Opens the window of another stream, which is empty.
    pub(crate) fn open(all: &Arc<Windows>) -> Self {
        all.streams.fetch_add(1, Ordering::Relaxed);
        Self { all: Arc::clone(all), share: None, appends: 0, bytes: 0 }
    }

    /// Returns true once the window counts for the share of a user.
    pub(crate) const fn has_user(&self) -> bool {
        self.share.is_some()
    }

    /// Makes the window count for the share of `user`, unless that is `None`.
    pub(crate) fn assign(&mut self, user: Option<&UserName>) {
        let Some(user) = user else { return };
        self.charge(-signed(self.bytes));
        self.share = Some(self.all.share_of(user));
        self.charge(signed(self.bytes));
    }

    /// Waits until the user and the node have memory for a request of `bytes`. The result counts for that memory until
    /// it is dropped.
    pub(crate) fn reserve(&self, bytes: usize) -> impl Future<Output = Self> + use<> {
        let all = Arc::clone(&self.all);
        let share = self.share.clone();
        async move {
            let _turn_of_user = match &share {
                Some(share) => Some(share.take_turn().await),
                None => None,
            };
            let _turn_of_node = all.of_node.take_turn().await;
            let mut reservation = Self::open(&all);
            reservation.share.clone_from(&share);
            reservation.add(bytes);
            reservation
        }
    }

    /// Returns true while the stream is below both of its limits, and below those of its user and of the node unless it
    /// is empty. So a stream without room always has an answer to wait for.
    pub(crate) fn has_room(&self, settings: &Settings) -> bool {
        self.is_below_own_limits(settings) && !self.waits_for_memory()
    }

    /// Returns true while the stream is below its own limits, whatever the other streams use.
    pub(crate) fn is_below_own_limits(&self, settings: &Settings) -> bool {
        (self.appends as u64) < settings.append_stream_appends && (self.bytes as u64) < settings.append_stream_bytes
    }

    /// Returns true if the stream has a request in flight, and the memory of its user or of the node is used up.
    pub(crate) fn waits_for_memory(&self) -> bool {
        self.is_memory_used_up() && !self.is_empty()
    }

    /// Returns true if the memory of the stream's user, or of the node, is used up.
    pub(crate) fn is_memory_used_up(&self) -> bool {
        self.all.of_node.is_full() || self.share.as_deref().is_some_and(Budget::is_full)
    }

    /// Takes a place in which the stream's call may wait for memory.
    pub(crate) fn take_place(&self) -> Result<Place, v1::Error> {
        let of_user = self.share.as_deref().map(Budget::take_place).transpose()?;
        Ok(Place { _of_user: of_user, _of_node: self.all.of_node.take_place()? })
    }

    /// Returns the refusal of a request that cannot wait for memory.
    pub(crate) fn overloaded(&self) -> v1::Error {
        self.all.of_node.overloaded()
    }

    /// Returns true if no request is in flight.
    pub(crate) const fn is_empty(&self) -> bool {
        self.appends == 0
    }

    /// Adds an append of this size.
    pub(crate) fn add(&mut self, bytes: usize) {
        self.appends += 1;
        self.bytes += bytes;
        self.all.appends.fetch_add(1, Ordering::Relaxed);
        self.all.bytes.fetch_add(bytes as u64, Ordering::Relaxed);
        self.charge(signed(bytes));
    }

    /// Removes an answered append of this size.
    pub(crate) fn remove(&mut self, bytes: usize) {
        self.appends -= 1;
        self.bytes -= bytes;
        self.release(1, bytes);
    }

    fn release(&self, appends: usize, bytes: usize) {
        self.all.appends.fetch_sub(appends as u64, Ordering::Relaxed);
        self.all.bytes.fetch_sub(bytes as u64, Ordering::Relaxed);
        self.charge(-signed(bytes));
    }

    /// Adds `change` to the user's share, and its part within that share to the node's sum.
    fn charge(&self, change: i64) {
        let within_share = self.share.as_ref().map_or(change, |share| share.add(change));
        self.all.of_node.add(within_share);
    }
}

impl Drop for Window {
    fn drop(&mut self) {
        self.all.streams.fetch_sub(1, Ordering::Relaxed);
        self.release(self.appends, self.bytes);
    }
}

fn signed(bytes: impl TryInto<i64>) -> i64 {
    bytes.try_into().unwrap_or(i64::MAX)
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt as _;

    use super::*;

    #[test]
    fn appends_of_all_streams_share_one_limit() {
        let all = Windows::new(1_000, 100);
        let settings = Settings::default();
        let mut first = Window::open(&all);
        let mut second = Window::open(&all);
        first.add(1_000);
        assert!(!first.has_room(&settings) && second.has_room(&settings));
        second.add(1);
        assert!(!second.has_room(&settings));

        let mut reserving = Box::pin(second.reserve(1));
        assert!((&mut reserving).now_or_never().is_none());
        drop(first);
        assert!(reserving.now_or_never().is_some() && second.has_room(&settings));
    }

    fn window_of(all: &Arc<Windows>, user: &str) -> Window {
        let mut window = Window::open(all);
        window.assign(Some(&user.parse().expect("a name")));
        window
    }

    #[test]
    fn one_user_makes_only_its_own_requests_wait() {
        let all = Windows::new(1_000, 100);
        let stalled = window_of(&all, "ann").reserve(5_000).now_or_never().expect("the first request has room");
        let mut next = Box::pin(window_of(&all, "ann").reserve(1));
        assert!((&mut next).now_or_never().is_none());

        let of_other = window_of(&all, "bob").reserve(499).now_or_never().expect("the other half is free");
        assert!(of_other.has_room(&Settings::default()));
        drop(stalled);
        assert!(next.now_or_never().is_some());
    }

    #[test]
    fn shares_together_stay_within_the_limit_of_the_node() {
        let all = Windows::new(1_000, 100);
        let mut early = Window::open(&all);
        early.add(700);
        early.assign(Some(&"ann".parse().expect("a name")));
        let second = window_of(&all, "bob").reserve(500).now_or_never().expect("has room");
        assert!(window_of(&all, "cy").reserve(1).now_or_never().is_none());

        drop((early, second));
        assert_eq!(all.of_node.bytes.load(Ordering::Relaxed), 0);
    }

    #[test]
    fn one_user_gets_half_of_the_places() {
        let all = Windows::new(1_000, 100);
        let places_of = |user| Vec::from_iter(std::iter::from_fn(|| window_of(&all, user).take_place().ok()).take(20));
        let _share_exists = [window_of(&all, "ann"), window_of(&all, "bob")];
        let of_ann = places_of("ann");
        let of_bob = places_of("bob");
        assert_eq!([of_ann.len(), of_bob.len(), places_of("cy").len()], [5, 5, 0]);
        drop(of_ann);
        assert_eq!(places_of("ann").len(), 5);
    }

    #[test]
    fn closed_stream_no_longer_counts_its_appends_in_flight() {
        let all = Windows::new(1_000, 100);
        let settings = Settings::default();
        let mut gone = Window::open(&all);
        let mut stays = Window::open(&all);
        gone.add(7);
        gone.add(8);
        stays.add(100);
        gone.remove(7);
        let [appends, bytes] = all.footprint(&settings);
        assert_eq!((appends.value, bytes.value), (2, 108));
        assert_eq!(appends.bound, 2 * settings.append_stream_appends);
        drop(gone);
        let [appends, bytes] = all.footprint(&settings);
        assert_eq!((appends.value, bytes.value), (1, 100));
        assert_eq!(appends.bound, settings.append_stream_appends);
    }
}
