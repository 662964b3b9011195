//! Decodes a commit of the journal, without the code under test.

use prost::Message as _;
use quipu_formats::stored::{self, entry::Payload, log_command::Command};
use quipu_protocol::batch::BatchHeader;
use quipu_protocol::{CursorName, Index, LogId, ReplicaId, Term};
use quipu_storage::journal::{EntryId, ReplicaKey, Vote};
use twox_hash::XxHash3_64;

/// Lengths in bytes: a commit's header, a frame's item in the directory after it, a frame's header, and the
/// descriptor of each entry after that.
pub(crate) const COMMIT_HEADER: usize = 64;
const DIRECTORY_ITEM: usize = 24;
const FRAME_HEADER: usize = 88;
const DESCRIPTOR: usize = 16;
/// Longer entries are only hashed. No membership is that long.
const DECODED_BYTES: usize = 2_048;

pub(crate) struct Commit {
    pub(crate) sequence: u64,
    /// In bytes, without the padding.
    pub(crate) length: usize,
    pub(crate) frames: Vec<Frame>,
}

pub(crate) struct Frame {
    pub(crate) key: ReplicaKey,
    /// Positions from the start of the commit.
    pub(crate) start: usize,
    pub(crate) payload: std::ops::Range<usize>,
    pub(crate) change: Change,
}

/// Effect of a frame on its replica.
pub(crate) enum Change {
    Entries(Vec<Entry>),
    Relocated(Vec<Entry>),
    Vote(Vote),
    /// Deletes all entries after this one.
    Truncate(Option<EntryId>),
    Purge(EntryId),
    Committed(EntryId),
    Snapshot(State),
    Retire,
    Other,
}

impl std::fmt::Display for Change {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let indexes = |entries: &[Entry]| entries.iter().map(|entry| entry.id.index.get()).collect::<Vec<_>>();
        match self {
            Self::Entries(entries) => write!(f, "entries {:?}", indexes(entries)),
            Self::Relocated(entries) => write!(f, "relocated {:?}", indexes(entries)),
            Self::Vote(vote) => write!(f, "vote in term {}", vote.term),
            Self::Truncate(last) => write!(f, "truncated after {:?}", last.map(|id| id.index.get())),
            Self::Purge(id) => write!(f, "purged through {id}"),
            Self::Committed(id) => write!(f, "committed {id}"),
            Self::Snapshot(state) => write!(f, "snapshot at {}", state.applied),
            Self::Retire => f.write_str("retired"),
            Self::Other => f.write_str("damaged, or repaired"),
        }
    }
}

#[derive(Default)]
pub(crate) struct Entry {
    pub(crate) id: EntryId,
    pub(crate) hash: u64,
    /// The sets of voters, if it is a membership.
    pub(crate) voters: Option<Vec<Vec<u64>>>,
    /// Hashes of its batches that the log could not recognize as repeats.
    pub(crate) unnumbered: Vec<u64>,
    /// True if it has a command to a work queue.
    pub(crate) has_queue_command: bool,
}

/// The state of a replica after an entry: a snapshot, or a saved state.
#[derive(Default)]
pub(crate) struct State {
    pub(crate) applied: EntryId,
    /// The id of its membership, and the sets of voters.
    pub(crate) membership: (EntryId, Vec<Vec<u64>>),
    pub(crate) hash: u64,
}

impl State {
    pub(crate) fn decode(bytes: &[u8]) -> Option<Self> {
        let state = stored::MachineState::decode(bytes).ok()?;
        let id = |id: stored::EntryId| EntryId { term: Term::new(id.term), index: Index::new(id.index) };
        let voters = state.membership?.configs.into_iter().map(|set| set.replicas).collect();
        let membership = (id(state.membership_set_at.unwrap_or_default()), voters);
        Some(Self { applied: id(state.applied?), membership, hash: XxHash3_64::oneshot(&state.snapshot) })
    }
}

/// The little-endian number of `length` bytes at `at`.
pub(crate) fn number(bytes: &[u8], at: usize, length: usize) -> Option<u64> {
    Some(bytes.get(at..at + length)?.iter().rev().fold(0, |number, byte| number << 8 | u64::from(*byte)))
}

fn size(bytes: &[u8], at: usize) -> Option<usize> {
    number(bytes, at, 4)?.try_into().ok()
}

/// The header and the directory of the commit at the start of `bytes`.
pub(crate) fn header(bytes: &[u8]) -> Option<&[u8]> {
    bytes.get(..COMMIT_HEADER + size(bytes, 56)? * DIRECTORY_ITEM).filter(|header| header.starts_with(b"QCMT"))
}

impl Commit {
    /// The commit at the start of `bytes`. Verifies no checksum.
    pub(crate) fn decode(bytes: &[u8]) -> Option<Self> {
        let header = header(bytes)?;
        let mut start = header.len();
        let mut frames = Vec::new();
        for item in header[COMMIT_HEADER..].chunks(DIRECTORY_ITEM) {
            frames.push(Frame::decode(bytes.get(start..start + size(item, 16)?)?, start)?);
            start += size(item, 16)?;
        }
        // The reports about other nodes' disks belong to no group.
        frames.retain(|frame| frame.key.group != LogId::new(u64::MAX));
        Some(Self { sequence: number(bytes, 16, 8)?, length: start, frames })
    }
}

impl Frame {
    fn decode(bytes: &[u8], start: usize) -> Option<Self> {
        let [group, replica, index, term] = [24, 32, 40, 48].map(|at| number(bytes, at, 8));
        let id = |term, index| EntryId { term: Term::new(term), index: Index::new(index) };
        let term = term?;
        let index = index?;
        let flags = number(bytes, 17, 1)?;
        let first = FRAME_HEADER + size(bytes, 20)? * DESCRIPTOR;
        let is_present = flags & 1 != 0;
        let mut at = first;
        let mut entries = Vec::new();
        for (descriptor, index) in bytes.get(FRAME_HEADER..first)?.chunks(DESCRIPTOR).zip(index..=u64::MAX) {
            let payload = bytes.get(at..at + size(descriptor, 8)?)?;
            entries.push(Entry::decode(id(number(descriptor, 0, 8)?, index), payload));
            at += payload.len();
        }
        let change = match bytes[16] {
            1 => Change::Entries(entries),
            2 => Change::Vote(Vote {
                term: Term::new(term),
                voted_for: is_present.then_some(ReplicaId::new(index)),
                committed: flags & 2 != 0,
            }),
            3 => Change::Truncate(index.checked_sub(1).filter(|_| is_present).map(|last| id(term, last))),
            4 => Change::Purge(id(term, index)),
            5 => Change::Committed(id(term, index)),
            6 => Change::Snapshot(State {
                applied: id(term, index),
                ..State::decode(bytes.get(first..first + size(bytes, 64)?)?).unwrap_or_default()
            }),
            7 => Change::Retire,
            8 => Change::Relocated(entries),
            _ => Change::Other,
        };
        let key = ReplicaKey { group: LogId::new(group?), replica: ReplicaId::new(replica?) };
        Some(Self { key, start, payload: start + first..start + at, change })
    }
}

impl Entry {
    fn decode(id: EntryId, payload: &[u8]) -> Self {
        let mut entry = Self { id, hash: XxHash3_64::oneshot(payload), ..Self::default() };
        match Some(payload)
            .filter(|bytes| bytes.len() <= DECODED_BYTES)
            .and_then(|bytes| stored::Entry::decode(bytes).ok()?.payload)
        {
            Some(Payload::Membership(membership)) => {
                entry.voters = Some(membership.configs.into_iter().map(|set| set.replicas).collect());
            }
            Some(Payload::Command(command)) => {
                if let Ok(Some(Command::Append(append))) =
                    stored::LogCommand::decode(command).map(|decoded| decoded.command)
                {
                    entry.unnumbered = hashes_of_unnumbered(&append);
                    entry.has_queue_command = append
                        .commands
                        .iter()
                        .any(|command| matches!(command.action, Some(stored::cursor_command::Action::Queue(_))));
                }
            }
            _ => {}
        }
        entry
    }
}

/// Returns the hashes of the batches in `append` that have no number. Others have the sequence of a producer, or are dead
/// letters, which a cursor counts. A repeat of these may get an entry too, and is then not appended.
fn hashes_of_unnumbered(append: &stored::AppendBatches) -> Vec<u64> {
    let is_counted = |conditions: &&stored::AppendConditions| {
        conditions.cursors.iter().any(|commit| CursorName::counts_dead_letters(&commit.cursor))
    };
    let dead_letters: Vec<u32> = append.conditions.iter().filter(is_counted).map(|counted| counted.ordinal).collect();
    let mut hashes = Vec::new();
    for (ordinal, batch) in (0..).zip(&append.batches) {
        let lacks_producer = BatchHeader::parse(batch).is_ok_and(|header| header.producer.is_none());
        if lacks_producer && !dead_letters.contains(&ordinal) {
            hashes.push(XxHash3_64::oneshot(batch));
        }
    }
    hashes
}
