//! A client of PostgreSQL 13 and later: logins, simple queries, `COPY` and physical replication.
//!
//! Only [`Connection::connect`] has a time limit. Callers set their own for the other calls.

mod connection;
mod conninfo;
mod error;
mod login;
mod replication;
mod row;
mod syntax;
mod tls;

pub use connection::{Connection, Response, major_version};
pub use conninfo::{ChannelBinding, Conninfo, ConninfoError, SslMode};
pub use error::ConnectionError;
pub use login::Mode;
pub use replication::{Identity, InvalidSlotName, Slot, SlotName};
pub use row::Row;
pub use syntax::SyntaxError;
pub(crate) use tls::end_point_hash;
