//! Trace points at which a replica reports that it has stored, acknowledged or applied an entry. The simulator
//! checks these reports against the disks.

/// Marks a point of the replica `$key`, about the entry `$entry`, which is an `Option<EntryId>`.
macro_rules! replica_point {
    ($name:literal, $key:expr, $entry:expr $(, $field:ident = $value:expr)*) => {
        quipu_protocol::point!(
            $name,
            group = $key.group.get(),
            replica = $key.replica.get(),
            entry_term = $entry.map(|entry| entry.term.get()),
            index = $entry.map(|entry| entry.index.get())
            $(, $field = $value)*
        )
    };
}

pub(crate) use replica_point;
