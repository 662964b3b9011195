//! Assigns reader groups, consumer groups, writer sessions and transactional ids to coordinators, by a hash of their names.

/// Returns the index in `coordinators` that the hash `shard` selects; 0 if there are no coordinators.
pub fn number_of<T>(shard: u64, coordinators: &[T]) -> usize {
    usize::try_from(shard % (coordinators.len() as u64).max(1)).unwrap_or_default()
}
