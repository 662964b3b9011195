//! PostgreSQL's protocol, version 3.0, as far as clients and servers share it.
//!
//! The source is the chapter "Frontend/Backend Protocol" of PostgreSQL's manual. Integers are big endian.

mod frame;
mod notice;
mod replication;

pub use frame::{Fields, Frame, Wire, WireError};
pub use notice::ServerError;
pub use replication::{SenderMessage, StandbyStatus, postgres_time};

/// First field of a startup message: protocol version 3.0, which all supported servers accept.
pub const PROTOCOL_VERSION: u32 = 3 << 16;
/// First field of a request for TLS.
pub const TLS_REQUEST: u32 = 80_877_103;
/// First field of a request for GSSAPI encryption.
pub const GSS_REQUEST: u32 = 80_877_104;
