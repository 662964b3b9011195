//! A node's disk: a [`MemoryDisk`] whose operations take time and may go wrong.
//!
//! ```text
//!   submit ─▶ a MemoryDisk that executes nothing yet
//!     │                       ▲
//!     └ a drawn delay, longer │ step(lane): executes and completes it
//!       on a slow disk ───────┘
//! ```
//!
//! So there is time between a write, its fsync and their completions, in which the process can be
//! killed or the power can fail. Operations that are not submitted (mostly those of a start) happen
//! at once. Power can still fail in the middle of them, at an operation chosen by number.
//!
//! At most as many reads wait as the journal submits at a time; another one is refused. Real disks
//! refuse at a bound that no run reaches.

use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU8, AtomicU32, AtomicU64, Ordering};
use std::time::Duration;

use parking_lot::Mutex;
use quipu_storage::disk::{ALIGNMENT, AlignedBuffer, FileId};
use quipu_storage::{Access, Completion, Disk, Lane, MemoryDisk, Operation, Outcome};
use tokio::sync::watch;

use super::clock;
use super::medium::Medium;
use super::pause::{Pausable, Pause};
use super::random::SeededRandom;

/// Behaviour of a host's disk, independent of its contents. Outlives the processes and the disks of
/// its host.
pub(crate) struct DiskBehaviour {
    random: Arc<SeededRandom>,
    /// Range of the random duration of every operation, in microseconds.
    shortest_us: u64,
    longest_us: u64,
    /// Factor by which operations take longer than usual.
    slowness: AtomicU32,
    /// False while nothing is completed.
    moves: watch::Sender<bool>,
    /// True if the next write is acknowledged, but never happens.
    lose_write: AtomicBool,
    /// True if the next write goes to a wrong place of its file.
    misdirect_write: AtomicBool,
    /// Damage at the end of the journal that no synced write follows: `SOUND`, `SPOILED` or
    /// `FOLLOWED`.
    tail: AtomicU8,
    /// Number of operations that were submitted and are not completed yet.
    under_way: AtomicU64,
}

/// Maximum number of waiting reads.
const MAX_WAITING_READS: usize = 4;

/// The last write and all writes before it are correct.
const SOUND: u8 = 0;
/// The last write went wrong.
const SPOILED: u8 = 1;
/// The write before the last one went wrong.
const FOLLOWED: u8 = 2;

impl DiskBehaviour {
    pub(crate) fn new(random: Arc<SeededRandom>, (shortest_us, longest_us): (u64, u64)) -> Arc<Self> {
        Arc::new(Self {
            random,
            shortest_us,
            longest_us: longest_us.max(shortest_us + 1),
            slowness: AtomicU32::new(1),
            moves: watch::channel(true).0,
            lose_write: AtomicBool::new(false),
            misdirect_write: AtomicBool::new(false),
            tail: AtomicU8::new(SOUND),
            under_way: AtomicU64::new(0),
        })
    }

    /// Sets the factor by which operations take longer; 1 is normal.
    pub(crate) fn slow_down(&self, times: u32) {
        self.slowness.store(times.max(1), Ordering::Relaxed);
    }

    /// Stops all completions, or resumes them.
    pub(crate) fn stall(&self, stalls: bool) {
        self.moves.send_replace(!stalls);
    }

    /// Loses the next submitted write: it is acknowledged, but never happens.
    pub(crate) fn lose_next_write(&self) {
        self.lose_write.store(true, Ordering::Relaxed);
    }

    /// Misdirects the next submitted write to another place of its file.
    pub(crate) fn misdirect_next_write(&self) {
        self.misdirect_write.store(true, Ordering::Relaxed);
    }

    /// Cancels faults that have not taken effect.
    pub(crate) fn disarm(&self) {
        self.lose_write.store(false, Ordering::Relaxed);
        self.misdirect_write.store(false, Ordering::Relaxed);
        self.tail.store(SOUND, Ordering::Relaxed);
    }

    /// Returns true if the last write went wrong, and nothing on the disk shows that it was made.
    pub(crate) fn has_spoiled_tail(&self) -> bool {
        self.tail.load(Ordering::Relaxed) != SOUND
    }

    fn completed(&self, kind: Step) {
        let next = match (self.tail.load(Ordering::Relaxed), kind) {
            (SPOILED, Step::Write) => FOLLOWED,
            (FOLLOWED, Step::Sync) => SOUND,
            (tail, _) => tail,
        };
        self.tail.store(next, Ordering::Relaxed);
    }

    /// Number of operations that were submitted and are not completed yet.
    pub(crate) fn under_way(&self) -> u64 {
        self.under_way.load(Ordering::Relaxed)
    }

    /// Forgets the operations in progress of a process that ended.
    pub(crate) fn process_ended(&self) {
        self.under_way.store(0, Ordering::Relaxed);
    }

    fn delay(&self) -> Duration {
        let random: &dyn quipu_protocol::environment::Random = &*self.random;
        let micros = self.shortest_us + random.below(self.longest_us - self.shortest_us);
        Duration::from_micros(micros) * self.slowness.load(Ordering::Relaxed)
    }
}

/// Kind of a completed operation.
#[derive(Clone, Copy)]
enum Step {
    Write,
    Sync,
    Other,
}

/// The disk of a running process.
pub(crate) struct SimulatedDisk {
    inner: Arc<MemoryDisk>,
    behaviour: Arc<DiskBehaviour>,
    /// A paused process gets no completions.
    pause: Arc<Pause>,
    /// Time at which each sequential lane is free again.
    free_at: Mutex<BTreeMap<Lane, Duration>>,
    medium: Arc<Medium>,
    paths: Mutex<BTreeMap<FileId, String>>,
}

impl SimulatedDisk {
    /// Opens `inner` for a new process.
    pub(crate) fn new(
        inner: Arc<MemoryDisk>,
        behaviour: Arc<DiskBehaviour>,
        pause: Arc<Pause>,
        medium: Arc<Medium>,
    ) -> Self {
        inner.hold();
        Self { inner, behaviour, pause, free_at: Mutex::default(), medium, paths: Mutex::default() }
    }

    fn path(&self, file: FileId) -> String {
        self.paths.lock().get(&file).cloned().unwrap_or_default()
    }

    /// Shows a write to the medium at once, and a sync just before its process learns of it.
    fn follow(&self, operation: &Operation, done: Completion) -> Completion {
        if let Operation::Write { file, offset, buffer } = operation
            && self.inner.length(*file).is_ok()
        {
            self.medium.on_write(clock::now(), &self.inner, self.path(*file), *offset, buffer);
        }
        let Operation::Sync { file } = operation else { return done };
        let medium = Arc::clone(&self.medium);
        let path = self.path(*file);
        Box::new(move |result| {
            if result.is_ok() {
                medium.on_commit_synced(clock::now(), &path);
            }
            done(result);
        })
    }

    /// Completion time of an operation that is submitted now.
    fn due(&self, lane: Lane) -> Duration {
        let now = clock::now();
        let delay = self.behaviour.delay();
        if lane == Lane::Read {
            return now + delay;
        }
        let mut free_at = self.free_at.lock();
        let free = free_at.entry(lane).or_default();
        *free = (*free).max(now) + delay;
        *free
    }

    /// Applies a planned fault. Returns the operation as it really happens, and true if it is a
    /// write that goes wrong.
    fn spoil(&self, operation: Operation, done: Completion) -> (Operation, Completion, bool) {
        let Operation::Write { file, offset, buffer } = operation else { return (operation, done, false) };
        if self.behaviour.lose_write.swap(false, Ordering::Relaxed) {
            self.behaviour.tail.store(SPOILED, Ordering::Relaxed);
            let lost = move |result: io::Result<Outcome>| done(result.map(|_| Outcome::Written(buffer)));
            return (Operation::Task(Box::new(|| {})), Box::new(lost), true);
        }
        let length = self.inner.length(file).unwrap_or_default();
        let room = length.saturating_sub(buffer.len() as u64);
        if room > 0 && self.behaviour.misdirect_write.swap(false, Ordering::Relaxed) {
            self.behaviour.tail.store(SPOILED, Ordering::Relaxed);
            let random: &dyn quipu_protocol::environment::Random = &*self.behaviour.random;
            let sectors = room / ALIGNMENT as u64;
            let elsewhere = random.below(sectors + 1) * ALIGNMENT as u64;
            return (Operation::Write { file, offset: elsewhere, buffer }, done, true);
        }
        (Operation::Write { file, offset, buffer }, done, false)
    }
}

impl Disk for SimulatedDisk {
    fn open(&self, path: &str, access: Access) -> io::Result<FileId> {
        let file = self.inner.open(path, access)?;
        self.paths.lock().insert(file, path.to_owned());
        Ok(file)
    }

    fn create(&self, path: &str, access: Access) -> io::Result<FileId> {
        let file = self.inner.create(path, access)?;
        self.paths.lock().insert(file, path.to_owned());
        Ok(file)
    }

    fn close(&self, file: FileId) {
        self.inner.close(file);
        self.paths.lock().remove(&file);
    }

    fn access(&self, file: FileId) -> io::Result<Access> {
        self.inner.access(file)
    }

    fn length(&self, file: FileId) -> io::Result<u64> {
        self.inner.length(file)
    }

    fn read_at(&self, file: FileId, offset: u64, buffer: &mut AlignedBuffer) -> io::Result<usize> {
        self.inner.read_at(file, offset, buffer)
    }

    fn write_at(&self, file: FileId, offset: u64, buffer: &AlignedBuffer) -> io::Result<()> {
        self.inner.write_at(file, offset, buffer)?;
        self.medium.on_other_write(self.path(file));
        Ok(())
    }

    fn allocate(&self, file: FileId, length: u64) -> io::Result<()> {
        self.inner.allocate(file, length)
    }

    fn sync(&self, file: FileId) -> io::Result<()> {
        self.inner.sync(file)?;
        self.medium.on_stable(clock::now(), &self.inner, Some(&self.path(file)));
        Ok(())
    }

    fn list(&self, directory: &str) -> io::Result<Vec<String>> {
        self.inner.list(directory)
    }

    fn create_directory(&self, path: &str) -> io::Result<()> {
        self.inner.create_directory(path)
    }

    fn remove(&self, path: &str) -> io::Result<()> {
        self.inner.remove(path)
    }

    fn remove_directory(&self, path: &str) -> io::Result<()> {
        self.inner.remove_directory(path)
    }

    fn rename(&self, from: &str, to: &str) -> io::Result<()> {
        self.inner.rename(from, to)?;
        self.medium.on_rename(clock::now(), from, to);
        Ok(())
    }

    fn free_bytes(&self) -> io::Result<u64> {
        self.inner.free_bytes()
    }

    fn total_bytes(&self) -> io::Result<Option<u64>> {
        self.inner.total_bytes()
    }

    fn bytes_below(&self, path: &str) -> io::Result<u64> {
        self.inner.bytes_below(path)
    }

    fn sync_directory(&self, path: &str) -> io::Result<()> {
        self.inner.sync_directory(path)
    }

    #[expect(clippy::disallowed_methods, reason = "this is the environment's own disk")]
    fn submit(&self, lane: Lane, operation: Operation, done: Completion) {
        let before = self.inner.waiting(lane);
        if lane == Lane::Read && before >= MAX_WAITING_READS {
            return done(Err(io::Error::new(io::ErrorKind::WouldBlock, "too many reads wait for the simulated disk")));
        }
        let step = match &operation {
            Operation::Write { .. } => Step::Write,
            Operation::Sync { .. } => Step::Sync,
            _ => Step::Other,
        };
        let done = self.follow(&operation, done);
        let (operation, done, spoiled) = self.spoil(operation, done);
        if spoiled {
            self.medium.distrust();
        }
        let step = if spoiled { Step::Other } else { step };
        let due = self.due(lane);
        self.inner.submit(lane, operation, done);
        if self.inner.waiting(lane) <= before {
            // Refused, and already completed with an error.
            return;
        }
        self.behaviour.under_way.fetch_add(1, Ordering::Relaxed);
        let inner = Arc::clone(&self.inner);
        let behaviour = Arc::clone(&self.behaviour);
        let mut moves = behaviour.moves.subscribe();
        let completion = async move {
            tokio::time::sleep(due.saturating_sub(clock::now())).await;
            // The sender is in `behaviour`, which is held here.
            let _ = moves.wait_for(|moves| *moves).await;
            behaviour.under_way.fetch_sub(1, Ordering::Relaxed);
            inner.step(lane);
            behaviour.completed(step);
        };
        tokio::spawn(Pausable::new(Arc::clone(&self.pause), Box::pin(completion)));
    }
}
