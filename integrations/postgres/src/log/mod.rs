//! The WAL of one database cluster in one exclusive log.
//!
//! ```text
//!   offset   0     1     2     3     4     5     6     7     8
//!   kind     d     w     z     d     w     f     d     w     w
//!            └ segment 7 ┘     └ segment 8 ──────────────────────
//!            └ timeline 1 ──────────────────┘    └ timeline 2 ───
//! ```
//!
//! Invariants:
//!
//! - The [`Position`](crate::wal::Position) of the records never decreases. The WAL of one timeline has
//!   no gap and no overlap. A timeline may have WAL beyond the start of its child, which readers skip.
//! - A [`Description`] precedes the first byte of each segment, and begins each writer epoch of a receiver.
//!   It contains the whole timeline history. A trim to the start of a segment thus loses nothing but older WAL.
//! - Each record names the lowest timeline that a server must be on to continue the log. A
//!   [fence](WalLog::fence) raises it, and it never decreases. The last record alone decides.

mod error;
mod fence;
mod overlap;
mod reader;
mod record;
mod wal_log;
mod writer;

pub use error::WalLogError;
pub(crate) use overlap::Overlap;
pub use reader::{AtEnd, WalPiece, WalReader};
pub use record::{Description, MAX_PIECE_BYTES};
pub use wal_log::{LogEnd, WalLog};
pub use writer::{PendingAppend, WalWriter};
