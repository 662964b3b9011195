//! Finds the frames of a segment that the index still names.

use std::ops::Range;

use quipu_protocol::Index;

use crate::journal::Shared;
use crate::journal::entry::ReplicaKey;
use crate::journal::index::{self, FrameRef};

/// Number of index rows that are read at once.
const ROWS: usize = 1024;

impl Shared {
    /// Returns the next live frames of segment `id` from the position `at` on, about `portion_bytes` of them.
    pub(in crate::journal) fn live_frames(
        &self,
        id: u64,
        at: Option<(ReplicaKey, Index)>,
        portion_bytes: u64,
    ) -> Result<LiveFrames, crate::kv::KvError> {
        let kv = self.kv.as_ref();
        let mut found = LiveFrames { frames: Vec::new(), next: None };
        let mut bytes = 0;
        // The last portion may have ended within a replica, which is then visited again.
        let mut resume = at;
        let mut after = at.and_then(|(key, _)| before(key));
        loop {
            let page = index::sealed_in(kv, id, after, ROWS)?;
            for (key, share) in &page {
                let Range { start: first, end } = &share.entries;
                let from = resume.take().filter(|(at, _)| at == key).map_or(*first, |(_, from)| from.max(*first));
                let mut next = from;
                while next < *end {
                    let frames = index::frames_from(kv, *key, next, *end, ROWS)?;
                    let count = frames.len();
                    let last = frames.last().map(|frame| frame.first);
                    for frame in frames.into_iter().filter(|frame| frame.place.segment == id) {
                        if bytes >= portion_bytes {
                            found.next = Some((*key, frame.first));
                            return Ok(found);
                        }
                        bytes += u64::from(frame.length);
                        found.frames.push((*key, frame));
                    }
                    match last {
                        Some(last) if count == ROWS => next = last.next(),
                        _ => break,
                    }
                }
            }
            match page.last() {
                Some((last, ..)) if page.len() == ROWS => after = Some(*last),
                _ => return Ok(found),
            }
        }
    }
}

/// Some of a segment's live frames, and the position to continue from.
pub(in crate::journal) struct LiveFrames {
    pub(in crate::journal) frames: Vec<(ReplicaKey, FrameRef)>,
    pub(in crate::journal) next: Option<(ReplicaKey, Index)>,
}

/// The key before `key`, if there is one.
fn before(key: ReplicaKey) -> Option<ReplicaKey> {
    use quipu_protocol::{LogId, ReplicaId};
    match (key.replica.get().checked_sub(1), key.group.get().checked_sub(1)) {
        (Some(replica), _) => Some(ReplicaKey { replica: ReplicaId::new(replica), ..key }),
        (None, Some(group)) => Some(ReplicaKey { group: LogId::new(group), replica: ReplicaId::new(u64::MAX) }),
        (None, None) => None,
    }
}
