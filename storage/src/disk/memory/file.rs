//! One file of a [`MemoryDisk`](super::MemoryDisk): its content as processes read it, and
//! as the medium holds it.
//!
//! ```text
//!   live      │ a a a │ b' b' │ c' c' │ d d ...   what reads see
//!   unsynced  │       │ b     │       │           what the medium holds there;
//!   lost      │       │       │ c     │           the rest is the same on both
//! ```
//!
//! A successful sync clears `unsynced`. A failed one moves it to `lost`: the page cache
//! marks those pages clean, so no later sync writes them until they are written again.
//! Direct access bypasses the page cache: after a failed sync, reads return the medium's
//! content.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

use rand::rngs::StdRng;
use rand::{Rng, RngExt};

/// Size of an atomic write, in bytes. A power cut keeps or loses whole sectors.
pub(super) const SECTOR: usize = 512;

type Sector = [u8; SECTOR];

/// Content of a sector on the medium; `None` is zeros, as behind the end of a file.
type MediumSector = Option<Box<Sector>>;

/// A file's bytes, and the state that determines what a power cut leaves.
#[derive(Clone, Debug, Default)]
pub(super) struct File {
    /// Content that reads return.
    live: Vec<u8>,
    /// Length of the file on the medium.
    synced_length: usize,
    /// Content on the medium of each sector that was written since the last sync.
    unsynced: BTreeMap<usize, MediumSector>,
    /// Content on the medium of each sector whose write a failed sync has dropped.
    lost: BTreeMap<usize, MediumSector>,
    /// Sectors whose reads fail.
    unreadable: BTreeSet<usize>,
}

impl File {
    pub(super) fn bytes(&self) -> &[u8] {
        &self.live
    }

    /// Number of bytes by which a write up to `end` extends the file.
    pub(super) fn growth(&self, end: usize) -> usize {
        end.saturating_sub(self.live.len())
    }

    /// Returns whether `range` touches an unreadable sector.
    pub(super) fn is_unreadable(&self, range: Range<usize>) -> bool {
        self.unreadable.range(sectors(range)).next().is_some()
    }

    pub(super) fn break_reads(&mut self, range: Range<usize>) {
        self.unreadable.extend(sectors(range));
    }

    pub(super) fn write(&mut self, offset: usize, bytes: &[u8]) {
        let end = offset + bytes.len();
        for sector in sectors(offset..end) {
            if let Some(held) = self.lost.remove(&sector) {
                self.unsynced.insert(sector, held);
            } else if !self.unsynced.contains_key(&sector) {
                self.unsynced.insert(sector, self.sector(sector));
            }
            // A real disk remaps a bad sector when it is written.
            self.unreadable.remove(&sector);
        }
        self.extend(end);
        self.live[offset..end].copy_from_slice(bytes);
    }

    /// Appends zeros until the file has at least `length` bytes.
    pub(super) fn extend(&mut self, length: usize) {
        if length / 4 > self.live.len() {
            // Zeroed memory from the allocator costs nothing until it is used.
            let old = std::mem::replace(&mut self.live, vec![0; length]);
            self.live[..old.len()].copy_from_slice(&old);
        } else if length > self.live.len() {
            self.live.resize(length, 0);
        }
    }

    pub(super) fn sync(&mut self) {
        self.unsynced.clear();
        self.synced_length = self.live.len();
    }

    pub(super) fn fail_sync(&mut self) {
        self.lost.append(&mut self.unsynced);
    }

    /// Fails a sync of a file with direct access. If `landed` is true, the writes have reached the medium
    /// nevertheless.
    pub(super) fn fail_direct_sync(&mut self, landed: bool) {
        for (sector, held) in std::mem::take(&mut self.unsynced) {
            if !landed && sector * SECTOR < self.live.len() {
                revert(&held, slice(&mut self.live, sector));
            }
        }
        self.synced_length = self.live.len();
    }

    /// Changes bytes on the medium and in the page cache. A real page cache would still
    /// return the old bytes, but no test relies on stale reads.
    pub(super) fn corrupt(&mut self, offset: usize, bytes: &[u8]) {
        for (at, byte) in (offset..).zip(bytes) {
            self.live[at] = *byte;
            for held in [&mut self.unsynced, &mut self.lost] {
                if let Some(sector) = held.get_mut(&(at / SECTOR)) {
                    sector.get_or_insert_with(|| Box::new([0; SECTOR]))[at % SECTOR] = *byte;
                }
            }
        }
    }

    /// Truncates the file to `length` bytes, on the medium too.
    pub(super) fn shorten(&mut self, length: usize) {
        self.live.truncate(length);
        self.synced_length = self.synced_length.min(length);
        for held in [&mut self.unsynced, &mut self.lost] {
            held.split_off(&length.div_ceil(SECTOR));
        }
    }

    /// The file after a power cut, drawn from `rng`.
    pub(super) fn after_power_cut(&self, rng: &mut StdRng) -> Self {
        let mut surviving = self.live.clone();
        let outcome = CutOutcome::draw(rng, self.live.len().div_ceil(SECTOR));
        for (sector, held) in &self.unsynced {
            outcome.decide(rng, *sector, held, slice(&mut surviving, *sector));
        }
        let lost_landed = landed_without_sync(rng);
        for (sector, held) in &self.lost {
            if !lost_landed {
                revert(held, slice(&mut surviving, *sector));
            }
        }
        surviving.truncate(outcome.length(rng, self.synced_length, self.live.len()));
        let synced_length = surviving.len();
        Self { live: surviving, synced_length, unreadable: self.unreadable.clone(), ..Self::default() }
    }

    /// Copies the current content of `sector`.
    fn sector(&self, sector: usize) -> MediumSector {
        let start = (sector * SECTOR).min(self.live.len());
        let end = (start + SECTOR).min(self.live.len());
        if self.live[start..end] == [0; SECTOR][..end - start] {
            return None;
        }
        let mut held = Box::new([0; SECTOR]);
        held[..end - start].copy_from_slice(&self.live[start..end]);
        Some(held)
    }
}

/// Effect of a power cut on all unsynced sectors of a file. The uniform outcomes are
/// drawn as often as the mixed one: they are the likeliest in practice, and independent
/// draws for many sectors would never produce them.
enum CutOutcome {
    /// No write reached the medium.
    AllOld,
    /// Every write did.
    AllNew,
    /// Writes below this sector did.
    Prefix(usize),
    /// Each sector is old, new, zeros or garbage, independently.
    Mixed,
}

impl CutOutcome {
    fn draw(rng: &mut StdRng, sectors: usize) -> Self {
        match rng.random_range(0..5) {
            0 => Self::AllOld,
            1 => Self::AllNew,
            2 => Self::Prefix(rng.random_range(0..=sectors)),
            _ => Self::Mixed,
        }
    }

    /// Decides the fate of one unsynced sector. `bytes` has its new content, and `held` its old one on the medium.
    fn decide(&self, rng: &mut StdRng, sector: usize, held: &MediumSector, bytes: &mut [u8]) {
        match self {
            Self::AllNew => {}
            Self::AllOld => revert(held, bytes),
            Self::Prefix(end) if sector < *end => {}
            Self::Prefix(_) => revert(held, bytes),
            Self::Mixed => match rng.random_range(0..8) {
                0..=2 => {}
                3..=5 => revert(held, bytes),
                6 => bytes.fill(0),
                _ => rng.fill_bytes(bytes),
            },
        }
    }

    /// Length of the file after the cut: between its `synced` and its `live` length.
    fn length(&self, rng: &mut StdRng, synced: usize, live: usize) -> usize {
        match self {
            Self::AllNew => live,
            Self::AllOld => synced,
            Self::Prefix(end) => (end * SECTOR).clamp(synced, live),
            Self::Mixed => (rng.random_range(synced..=live) / SECTOR * SECTOR).clamp(synced, live),
        }
    }
}

/// Draws whether writes reached the medium despite a failed sync: one time in four.
pub(super) fn landed_without_sync(rng: &mut StdRng) -> bool {
    rng.random_range(0..4) == 0
}

/// Sets `bytes` back to the content that the medium has `held`.
fn revert(held: &MediumSector, bytes: &mut [u8]) {
    match held {
        Some(held) => bytes.copy_from_slice(&held[..bytes.len()]),
        None => bytes.fill(0),
    }
}

fn slice(bytes: &mut [u8], sector: usize) -> &mut [u8] {
    let end = ((sector + 1) * SECTOR).min(bytes.len());
    &mut bytes[sector * SECTOR..end]
}

fn sectors(bytes: Range<usize>) -> Range<usize> {
    bytes.start / SECTOR..bytes.end.div_ceil(SECTOR)
}
