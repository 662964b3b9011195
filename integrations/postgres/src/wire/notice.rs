//! Errors and notices of a server: the messages `E` and `N`.

use bytes::{BufMut as _, Bytes, BytesMut};

use super::frame::{Fields, WireError};

/// An error or a notice of a server.
#[derive(Clone, Debug, Default, PartialEq, Eq, thiserror::Error)]
#[error("{severity}: {message} (SQLSTATE {code})")]
pub struct ServerError {
    /// Severity in English, such as `ERROR`, `FATAL` or `WARNING`.
    pub severity: String,
    /// SQLSTATE: five characters, of which the first two are the class.
    pub code: String,
    /// The message, followed by its detail and its hint.
    pub message: String,
}

impl ServerError {
    /// SQLSTATE for creating a slot that exists.
    pub const DUPLICATE_OBJECT: &str = "42710";
    /// SQLSTATE for streaming from a slot that another connection uses.
    pub const OBJECT_IN_USE: &str = "55006";
    /// SQLSTATE for streaming from an invalidated slot, from PostgreSQL 18 on.
    pub const NOT_IN_PREREQUISITE_STATE: &str = "55000";
    /// SQLSTATE for WAL that the server has removed.
    pub const UNDEFINED_FILE: &str = "58P01";

    /// Decodes the body of a message.
    pub fn decode(body: Bytes) -> Result<Self, WireError> {
        let mut fields = Fields::new(body);
        let mut error = Self::default();
        loop {
            match fields.u8()? {
                0 => return Ok(error),
                // `S` is the severity in the server's language. `V` follows it, is always in English, and overwrites
                // it.
                b'S' | b'V' => error.severity = fields.string()?,
                b'C' => error.code = fields.string()?,
                b'M' => error.message = fields.string()?,
                b'D' | b'H' => error.message.extend(["; ", &fields.string()?]),
                _ => drop(fields.string()?),
            }
        }
    }

    /// Appends the body of a message to `body`.
    pub fn encode(&self, body: &mut BytesMut) {
        for (kind, text) in [(b'S', &self.severity), (b'V', &self.severity), (b'C', &self.code), (b'M', &self.message)]
        {
            body.put_u8(kind);
            body.extend(text.bytes().filter(|&byte| byte != 0));
            body.put_u8(0);
        }
        body.put_u8(0);
    }
}
