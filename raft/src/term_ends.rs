//! Finds the last entry of each term in a replica's log.
//!
//! openraft needs these ids at each start of a replica, and each wake-up of a log adds a term. Its own search reads
//! whole entries from the disk. This one asks the journal's index.

use std::io;

use quipu_protocol::Index;
use quipu_storage::journal::EntryId;

/// Returns the last entry of each term from `first` through `last`, in ascending order. `id_at` looks up one entry.
///
/// Terms never decrease. So a range has only one term if both its ends have it, and any other range is halved.
pub(crate) async fn find<F: Future<Output = io::Result<EntryId>>>(
    first: EntryId,
    last: EntryId,
    id_at: impl Fn(Index) -> F,
) -> io::Result<Vec<EntryId>> {
    let mut ends = Vec::new();
    // The top of the stack is the lowest range.
    let mut ranges = vec![(first, last)];
    while let Some((low, high)) = ranges.pop() {
        if low.term == high.term {
            continue;
        }
        let distance = high.index.get() - low.index.get();
        if distance <= 1 {
            ends.push(low);
            continue;
        }
        let middle = id_at(Index::new(low.index.get() + distance / 2)).await?;
        ranges.push((middle, high));
        ranges.push((low, middle));
    }
    ends.push(last);
    Ok(ends)
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt as _;
    use quipu_protocol::Term;

    use super::*;

    /// Returns the indexes at which the terms end, in a log with an entry for each of `terms`.
    fn ends_of(terms: &[u64]) -> Vec<u64> {
        let id = |index: Index| EntryId { term: Term::new(terms[usize::try_from(index.get()).unwrap()]), index };
        let last = id(Index::new(terms.len() as u64 - 1));
        let ends = find(id(Index::new(0)), last, |index| std::future::ready(Ok(id(index))));
        ends.now_or_never().unwrap().unwrap().iter().map(|end| end.index.get()).collect()
    }

    #[test]
    fn each_term_is_found_once_with_its_last_entry() {
        assert_eq!(ends_of(&[4]), [0]);
        assert_eq!(ends_of(&[4, 4, 4]), [2]);
        assert_eq!(ends_of(&[0, 1, 2, 3]), [0, 1, 2, 3]);
        assert_eq!(ends_of(&[0, 1, 1, 1, 1, 1, 3, 7, 7, 8, 8, 8]), [0, 5, 6, 8, 11]);
    }
}
