//! A disk in memory, with the faults of a real one.
//!
//! ```text
//!                cut_power ─► every operation fails ─► restore(seed) ─┐
//!   MemoryDisk ──┤                                                    ├─► another MemoryDisk
//!                kill ──────► every operation fails ──────────────────┘
//! ```
//!
//! A power cut keeps synced data and a random part of the rest; a kill keeps everything
//! that was written. Both return a new disk, and every operation on the old one fails:
//! leftover tasks of the old process cannot reach the new disk.
//!
//! Its behaviour depends only on the seeds and the order of calls.

mod file;
mod image;
mod operations;

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::io;

use parking_lot::Mutex;
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};

use self::image::{Image, Inode};
use super::request::check_read_length;
use super::{Access, AlignedBuffer, Completion, Disk, FileId, Lane, Operation, Outcome};

/// A [`Disk`] in memory: current content, content of the medium, and injected faults.
pub struct MemoryDisk {
    state: Mutex<DiskState>,
}

struct DiskState {
    image: Image,
    open: BTreeMap<FileId, Open>,
    next_file: u64,
    rng: StdRng,
    faults: Faults,
    /// Number of operations so far that change the disk.
    changes: u64,
    /// Number of reads so far.
    reads: u64,
    powered: bool,
    /// Submitted operations that have not run yet.
    waiting: BTreeMap<Lane, VecDeque<Waiting>>,
    /// Number of operations that were submitted, which orders them across lanes.
    submitted: u64,
    /// True while a test holds back submitted operations.
    held: bool,
    /// True while a call of `run_all` runs the waiting operations.
    running: bool,
}

struct Open {
    inode: Inode,
    path: String,
    access: Access,
}

#[derive(Clone, Default)]
struct Faults {
    cut_power_at: Option<u64>,
    fail_next_sync: bool,
    limit_bytes: Option<u64>,
    refuse_direct: bool,
    refuse_allocation: bool,
    /// Path and offset of the byte that the next read returns wrong.
    misread: Option<(String, usize)>,
}

struct Waiting {
    order: u64,
    operation: Operation,
    done: Completion,
}

impl MemoryDisk {
    /// An empty disk; its choices follow from `seed`.
    pub fn new(seed: u64) -> Self {
        Self::of(Image::new(), seed)
    }

    fn of(image: Image, seed: u64) -> Self {
        Self {
            state: Mutex::new(DiskState {
                image,
                open: BTreeMap::new(),
                next_file: 0,
                rng: StdRng::seed_from_u64(seed),
                faults: Faults::default(),
                changes: 0,
                reads: 0,
                powered: true,
                waiting: Lane::ALL.map(|lane| (lane, VecDeque::new())).into(),
                submitted: 0,
                held: false,
                running: false,
            }),
        }
    }

    /// Number of operations so far that change anything (all but reads, lists and opens).
    /// [`Self::cut_power_at`] counts in these.
    pub fn changes(&self) -> u64 {
        self.state.lock().changes
    }

    /// Number of reads so far.
    pub fn reads(&self) -> u64 {
        self.state.lock().reads
    }

    /// Cuts the power during the `count`-th change from now (1 is the next one). That
    /// change fails, but may have taken effect. Every later operation fails.
    pub fn cut_power_at(&self, count: u64) {
        let mut state = self.state.lock();
        state.faults.cut_power_at = Some(state.changes + count);
    }

    /// Cuts the power now: every later operation fails.
    pub fn cut_power(&self) {
        self.state.lock().powered = false;
    }

    /// The disk after the power returns: all synced data, and a part of the rest that
    /// depends on `seed`. Every later operation on this disk fails. May be called again
    /// with another seed. Faults do not carry over.
    #[must_use]
    pub fn restore(&self, seed: u64) -> Self {
        let mut rng = StdRng::seed_from_u64(seed);
        self.end();
        let image = self.state.lock().image.after_power_cut(&mut rng);
        Self::of(image, rng.random())
    }

    /// The disk after its process was killed: everything written is there, and unsynced
    /// data is still unsynced. Every later operation on this disk fails. Faults do not
    /// carry over.
    #[must_use]
    pub fn kill(&self, seed: u64) -> Self {
        self.end();
        self.copy(seed)
    }

    /// A copy of the disk in its current state, unsynced data included. This disk stays
    /// usable.
    #[must_use]
    pub fn copy(&self, seed: u64) -> Self {
        let mut image = self.state.lock().image.clone();
        image.drop_unnamed(&BTreeSet::new());
        Self::of(image, seed)
    }

    /// Makes every later operation fail, and drops queued ones without a completion: the
    /// process that waits for them is gone.
    fn end(&self) {
        let mut state = self.state.lock();
        state.powered = false;
        let dropped: Vec<_> = state.waiting.values_mut().map(std::mem::take).collect();
        drop(state);
        drop(dropped);
    }

    /// Makes the next sync of a file fail. No later sync makes its data durable. Reads
    /// still return that data, unless the file has direct access: then they return the
    /// medium's content, mostly the old data.
    pub fn fail_next_sync(&self) {
        self.state.lock().faults.fail_next_sync = true;
    }

    /// Removes all faults that have not occurred yet. Data that is already corrupt stays
    /// corrupt.
    pub fn disarm(&self) {
        self.state.lock().faults = Faults::default();
    }

    /// Limits the total size of all files to `bytes`; `None` removes the limit.
    pub fn limit_bytes(&self, bytes: Option<u64>) {
        self.state.lock().faults.limit_bytes = bytes;
    }

    /// Makes reads fail that touch the sectors of `length` bytes at `offset`, until these
    /// are written again.
    ///
    /// # Panics
    /// If there is no such file.
    pub fn break_reads(&self, path: &str, offset: u64, length: u64) {
        let range = position(offset)..position(offset + length);
        self.with_file(path, |file| file.break_reads(range));
    }

    /// Makes the next read of the byte at `offset` of `path` return a wrong value. The
    /// medium does not change.
    pub fn misread_once(&self, path: &str, offset: u64) {
        self.state.lock().faults.misread = Some((path.to_owned(), position(offset)));
    }

    /// Flips bit `bit` (0 to 7) of the byte at `offset`, on the medium too.
    ///
    /// # Panics
    /// If there is no such file or byte.
    pub fn flip_bit(&self, path: &str, offset: u64, bit: u8) {
        let at = position(offset);
        self.with_file(path, |file| {
            let flipped = file.bytes()[at] ^ (1 << bit);
            file.corrupt(at, &[flipped]);
        });
    }

    /// Overwrites the bytes at `offset`, on the medium too, as garbage or a misplaced
    /// write does.
    ///
    /// # Panics
    /// If there is no such file or the bytes end behind it.
    pub fn corrupt(&self, path: &str, offset: u64, bytes: &[u8]) {
        self.with_file(path, |file| file.corrupt(position(offset), bytes));
    }

    /// Truncates the file to `length` bytes, on the medium too.
    ///
    /// # Panics
    /// If there is no such file.
    pub fn shorten(&self, path: &str, length: u64) {
        self.with_file(path, |file| file.shorten(position(length)));
    }

    /// The paths of all files, sorted.
    pub fn list_files(&self) -> Vec<String> {
        self.state.lock().image.list_files()
    }

    /// Returns true if `path` existed when its directory was last synced.
    pub fn has_durable_name(&self, path: &str) -> bool {
        self.state.lock().image.is_durable(path)
    }

    /// Total size of all files, in bytes.
    pub fn size(&self) -> u64 {
        self.state.lock().image.size() as u64
    }

    /// Content of a file, as reads return it; `None` if there is no such file.
    pub fn content(&self, path: &str) -> Option<Vec<u8>> {
        self.with_content(path, <[u8]>::to_vec)
    }

    /// Looks at the [`content`](Self::content) without a copy. `look` must not use the disk.
    pub fn with_content<T>(&self, path: &str, look: impl FnOnce(&[u8]) -> T) -> Option<T> {
        let state = self.state.lock();
        let inode = state.image.find(path).ok()?;
        Some(look(state.image.file(inode).bytes()))
    }

    /// Refuses `O_DIRECT`: files opened from now on are buffered.
    pub fn refuse_direct(&self) {
        self.state.lock().faults.refuse_direct = true;
    }

    /// Refuses [`Disk::allocate`], as a file system without `fallocate` does.
    pub fn refuse_allocation(&self) {
        self.state.lock().faults.refuse_allocation = true;
    }

    /// Queues submitted operations until [`step`](Self::step) or
    /// [`release`](Self::release) runs them.
    pub fn hold(&self) {
        self.state.lock().held = true;
    }

    /// Number of operations that wait in `lane`.
    pub fn waiting(&self, lane: Lane) -> usize {
        self.state.lock().waiting[&lane].len()
    }

    /// Runs and completes the oldest operation that waits in `lane`; false if
    /// there is none.
    pub fn step(&self, lane: Lane) -> bool {
        let next = self.state.lock().waiting.get_mut(&lane).and_then(VecDeque::pop_front);
        let Some(waiting) = next else { return false };
        self.run(waiting);
        true
    }

    /// Runs all waiting operations, oldest first, and from now on every submitted one at
    /// once.
    pub fn release(&self) {
        self.state.lock().held = false;
        self.run_all();
    }

    /// Runs operations until none waits. If a completion submits another operation, this
    /// loop runs it: a chain of completions of any length does not deepen the stack.
    fn run_all(&self) {
        let mut state = self.state.lock();
        if state.held || state.running {
            return;
        }
        state.running = true;
        let _running = Running(self);
        while !state.held {
            let Some(next) = state.oldest() else { break };
            drop(state);
            self.run(next);
            state = self.state.lock();
        }
        // The flag is cleared under the same lock as the check that no operation waits. An operation that is
        // submitted later therefore starts its own loop.
        state.running = false;
        // `Running` needs the lock if the caller is unwinding.
        drop(state);
    }

    fn run(&self, waiting: Waiting) {
        let outcome = self.perform(waiting.operation);
        (waiting.done)(outcome);
    }

    fn perform(&self, operation: Operation) -> io::Result<Outcome> {
        match operation {
            Operation::Write { file, offset, buffer } => {
                self.write_at(file, offset, &buffer).map(|()| Outcome::Written(buffer))
            }
            Operation::Sync { file } => self.sync(file).map(|()| Outcome::Synced),
            Operation::Read { file, offset, length } => {
                check_read_length(length)?;
                let mut buffer = AlignedBuffer::zeroed(length);
                let read = self.read_at(file, offset, &mut buffer)?;
                buffer.resize(read);
                Ok(Outcome::Read(buffer))
            }
            Operation::Task(task) => {
                self.state.lock().check_power()?;
                task();
                Ok(Outcome::Ran)
            }
        }
    }

    fn with_file(&self, path: &str, change: impl FnOnce(&mut file::File)) {
        let mut state = self.state.lock();
        let inode = state.image.find(path).unwrap_or_else(|error| panic!("{path}: {error}"));
        change(state.image.file_mut(inode));
    }
}

/// Clears `running` if a completion panics.
struct Running<'a>(&'a MemoryDisk);

impl Drop for Running<'_> {
    fn drop(&mut self) {
        if std::thread::panicking() {
            self.0.state.lock().running = false;
        }
    }
}

fn position(offset: u64) -> usize {
    usize::try_from(offset).expect("a file in memory is addressed by a usize")
}

#[cfg(test)]
mod tests;
