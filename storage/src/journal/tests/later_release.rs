//! Frames that a later release has written stop the journal. They count neither as damage nor as an interrupted write.

use twox_hash::XxHash3_64;

use super::rig::{Memory, TestJournal, key, tiny, vote};
use crate::disk::{AlignedBuffer, MemoryDisk};
use crate::journal::format::{FIRST_COMMIT, FRAME_HEADER, Position, SECTOR, field};
use crate::journal::frame::{CommitEncoder, Frame};
use crate::journal::manifest::Manifest;
use crate::journal::{Damage, DamagedPart, OpenError};

const FIRST: &str = "journal/00000001.segment";
const SEGMENT_BYTES: u64 = 64 * 1024;

/// Positions in a frame.
const KIND: usize = 16;
const FLAGS: usize = 17;
const DAMAGE_CODE: usize = FRAME_HEADER + 16;

/// A value that this release uses neither as a kind, nor as flags, nor as a code of damage.
const UNKNOWN: u8 = 64;

/// Returns a journal whose only commit is a record of damage, with [`UNKNOWN`] at `position` under valid checksums.
fn with_unknown_byte(position: usize) -> Memory {
    let memory = Memory::new(1);
    let (journal, _) = memory.open(tiny(SEGMENT_BYTES));
    journal.close().unwrap();
    let memory = memory.kill(1).without_kv();
    let nonce = nonce_of(&memory.disk);
    memory.disk.corrupt(FIRST, FIRST_COMMIT, &[0; 4 * SECTOR as usize]);

    let damage = Damage { segment: 1, byte: 0, index: None, part: DamagedPart::FrameHeader };
    let mut encoder = CommitEncoder::new(AlignedBuffer::new(), nonce, FIRST_COMMIT, 1, 1);
    let (byte, length) = encoder.push(key(1), &Frame::Damaged(damage));
    let mut commit = encoder.finish(Position::default()).to_vec();
    let frame = &mut commit[(byte - FIRST_COMMIT) as usize..][..length as usize];
    frame[position] = UNKNOWN;
    let of_payload = XxHash3_64::oneshot_with_seed(nonce, &frame[FRAME_HEADER..]);
    field::set_u64(frame, 72, of_payload);
    let of_header = XxHash3_64::oneshot_with_seed(nonce.wrapping_add(byte), &frame[16..FRAME_HEADER]);
    field::set_u64(frame, 8, of_header);
    memory.disk.corrupt(FIRST, FIRST_COMMIT, &commit);
    memory
}

fn nonce_of(disk: &MemoryDisk) -> u64 {
    Manifest::read(disk).unwrap().unwrap().segments[0].nonce
}

fn files_of(disk: &MemoryDisk) -> Vec<(String, Option<Vec<u8>>)> {
    disk.list_files().into_iter().map(|path| (path.clone(), disk.content(&path))).collect()
}

#[track_caller]
fn assert_is_refused_and_unchanged(memory: &Memory) {
    let before = files_of(&memory.disk);
    let opened = TestJournal::open(memory.disk.clone(), memory.kv.clone(), tiny(SEGMENT_BYTES));
    let error = opened.err();
    assert!(matches!(&error, Some(OpenError::LaterRelease { path, .. }) if path == FIRST), "{error:?}");
    assert!(files_of(&memory.disk) == before, "the files have changed");
}

#[test]
fn unknown_frame_in_the_last_commit_is_not_overwritten() {
    for position in [KIND, FLAGS, DAMAGE_CODE] {
        assert_is_refused_and_unchanged(&with_unknown_byte(position));
    }
}

#[test]
fn unknown_frame_is_noticed_behind_a_damaged_commit_header() {
    for position in [KIND, FLAGS, DAMAGE_CODE] {
        let memory = with_unknown_byte(position);
        let second = FIRST_COMMIT + SECTOR;
        let mut encoder = CommitEncoder::new(AlignedBuffer::new(), nonce_of(&memory.disk), second, 2, 1);
        encoder.push(key(2), &Frame::Vote(vote(1, 1)));
        memory.disk.corrupt(FIRST, second, &encoder.finish(Position { segment: 1, byte: second }));
        memory.disk.flip_bit(FIRST, FIRST_COMMIT, 0);

        assert_is_refused_and_unchanged(&memory);
    }
}
