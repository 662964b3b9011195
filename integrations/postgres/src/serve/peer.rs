//! The connection to one client: the messages that a server sends, and a time limit for each write.

use std::sync::Arc;
use std::time::Duration;

use bytes::{BufMut as _, Bytes, BytesMut};
use quipu_sdk::environment::Clock;

use super::error::ServeError;
use crate::report::with_sources;
use crate::wire::{ServerError, Wire};

/// Type of a column, by its object id in `pg_type`.
#[derive(Clone, Copy)]
pub(super) enum Type {
    Int8 = 20,
    Text = 25,
    Oid = 26,
}

/// Returns a value in text format.
pub(super) fn text(value: impl ToString) -> Option<Bytes> {
    Some(value.to_string().into())
}

/// Appends a string that ends with a zero byte.
pub(super) fn put_string(body: &mut BytesMut, text: &str) {
    body.put_slice(text.as_bytes());
    body.put_u8(0);
}

/// The connection to one client.
pub(super) struct Peer {
    pub wire: Wire,
    pub clock: Arc<dyn Clock>,
    /// Time limit for a write, and for the silence of a streaming client.
    pub timeout: Duration,
}

impl Peer {
    pub(super) async fn flush(&mut self) -> Result<(), ServeError> {
        let flushed = self.clock.timeout(self.timeout, self.wire.flush()).await;
        Ok(flushed.map_err(|_| ServeError::Timeout(self.timeout))??)
    }

    /// Queues a result set, and its completion with `tag`.
    pub(super) fn result<const N: usize>(
        &mut self,
        tag: &str,
        columns: [(&str, Type); N],
        rows: &[[Option<Bytes>; N]],
    ) {
        let count = u16::try_from(N).expect("a result has few columns");
        self.wire.queue(b'T', |body| {
            body.put_u16(count);
            for (name, kind) in columns {
                put_string(body, name);
                // The fields after the name are: table and attribute (none), type, size, modifier (none), and format
                // (text).
                body.put_bytes(0, 6);
                body.put_u32(kind as u32);
                body.put_i16(match kind {
                    Type::Int8 => 8,
                    Type::Text => -1,
                    Type::Oid => 4,
                });
                body.put_i32(-1);
                body.put_u16(0);
            }
        });
        for row in rows {
            self.wire.queue(b'D', |body| {
                body.put_u16(count);
                for value in row {
                    let length = |value: &Bytes| u32::try_from(value.len()).expect("a value fits a record");
                    body.put_u32(value.as_ref().map_or(u32::MAX, length));
                    body.put_slice(value.as_deref().unwrap_or_default());
                }
            });
        }
        self.complete(tag);
    }

    pub(super) fn complete(&mut self, tag: &str) {
        self.wire.queue(b'C', |body| put_string(body, tag));
    }

    /// Queues CopyOutResponse (`H`) or CopyBothResponse (`W`), without columns.
    pub(super) fn begin_copy(&mut self, kind: u8) {
        self.wire.queue(kind, |body| body.put_bytes(0, 3));
    }

    pub(super) fn end_copy(&mut self) {
        self.wire.queue(b'c', |_| {});
    }

    pub(super) fn error(&mut self, severity: &str, error: &ServeError) {
        let error = ServerError { severity: severity.into(), code: error.code().into(), message: with_sources(error) };
        self.wire.queue(b'E', |body| error.encode(body));
    }

    /// Returns `outcome`. If it is an error, first sends it to the client as `FATAL`, unless the client has
    /// disconnected or timed out.
    pub(super) async fn conclude<T>(&mut self, outcome: Result<T, ServeError>) -> Result<T, ServeError> {
        if let Err(error) = &outcome
            && !error.is_disconnect()
            && !matches!(error, ServeError::Timeout(_))
        {
            self.error("FATAL", error);
            // A failure to send is ignored, because the caller needs the original error.
            let _ = self.flush().await;
        }
        outcome
    }
}
