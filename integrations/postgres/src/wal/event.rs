//! The WAL records that decide whether a recovery ends where it should, and what it touches.
//!
//! The layouts are those of `xlogrecord.h`, `xact.h`, `xlog_internal.h` and `tablespace.h`. They are equal in
//! PostgreSQL 13 to 18. Assumes a server with this machine's byte order.

const HEADER_BYTES: usize = 24;
// These are ids of resource managers.
const XLOG: u8 = 0;
const TRANSACTION: u8 = 1;
const TABLESPACE: u8 = 5;
// These are ids of the parts that precede a record's data.
const TOP_LEVEL_XID: u8 = 252;
const ORIGIN: u8 = 253;
const LONG_DATA: u8 = 254;
const SHORT_DATA: u8 = 255;

/// Settings that must be at least as high on a recovering server as on the server that wrote the WAL. They have the
/// order in which the WAL record lists them.
pub const LIMITS: [&str; 5] = [
    "max_connections",
    "max_worker_processes",
    "max_wal_senders",
    "max_prepared_transactions",
    "max_locks_per_transaction",
];

/// Meaning of a WAL record.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Event<'a> {
    /// A commit or an abort, at this [time](crate::wire::postgres_time).
    TransactionEnd(i64),
    /// `pg_create_restore_point` with this name.
    RestorePoint(&'a [u8]),
    /// `CREATE TABLESPACE` with this location. It is empty for a directory in `pg_tblspc`.
    Tablespace(&'a [u8]),
    /// The server has started with changed settings. These are its values of [`LIMITS`].
    Limits([u32; 5]),
}

impl<'a> Event<'a> {
    /// Interprets the first bytes of a record. Returns `None` for all other kinds of records.
    pub fn of(head: &'a [u8]) -> Option<Self> {
        // These are the high bits of `xl_info`, and `xl_rmid`.
        let kind = *head.get(16)? & 0xF0;
        let manager = *head.get(17)?;
        let text = |from: usize| data(head)?.get(from..)?.split(|&byte| byte == 0).next();
        match (manager, kind) {
            // These are commits and aborts, including those of prepared transactions. The highest bit is a flag.
            (TRANSACTION, _) if matches!(kind & 0x70, 0x00 | 0x20 | 0x30 | 0x40) => {
                Some(Self::TransactionEnd(i64::from_ne_bytes(*data(head)?.first_chunk()?)))
            }
            // 0x60 is `XLOG_PARAMETER_CHANGE`.
            (XLOG, 0x60) => {
                let (numbers, _) = data(head)?.as_chunks::<4>();
                Some(Self::Limits(numbers.first_chunk()?.map(u32::from_ne_bytes)))
            }
            // 0x70 is `XLOG_RESTORE_POINT`. The name follows a timestamp of 8 bytes.
            (XLOG, 0x70) => text(8).map(Self::RestorePoint),
            // 0x00 is `XLOG_TBLSPC_CREATE`. The location follows an object id of 4 bytes.
            (TABLESPACE, 0x00) => text(4).map(Self::Tablespace),
            _ => None,
        }
    }
}

/// Returns the data of a record that refers to no blocks.
fn data(head: &[u8]) -> Option<&[u8]> {
    let mut rest = head.get(HEADER_BYTES..)?;
    loop {
        match *rest.first()? {
            TOP_LEVEL_XID => rest = rest.get(5..)?,
            ORIGIN => rest = rest.get(3..)?,
            LONG_DATA => return rest.get(5..),
            SHORT_DATA => return rest.get(2..),
            _ => return None,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn commit_with_an_origin_has_its_time_and_a_cut_record_no_meaning() {
        let mut head = [&[0; HEADER_BYTES][..], &[ORIGIN, 1, 0, SHORT_DATA, 8], &7_i64.to_ne_bytes()].concat();
        (head[16], head[17]) = (0x80, TRANSACTION);
        assert_eq!(Event::of(&head), Some(Event::TransactionEnd(7)));
        assert!((0..head.len()).all(|length| Event::of(&head[..length]).is_none()));
        head[16] = 0x10;
        assert_eq!(Event::of(&head), None, "PREPARE TRANSACTION");
    }
}
