//! Rows of results, in text format.

use std::fmt::Display;
use std::str::FromStr;

use bytes::Bytes;

use super::error::ConnectionError;
use crate::wire::{Fields, WireError};

/// One row of a result. Columns are counted from 0.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Row(Vec<Option<Bytes>>);

impl Row {
    pub(super) fn decode(body: Bytes) -> Result<Self, WireError> {
        let mut fields = Fields::new(body);
        let mut columns = Vec::new();
        for _ in 0..fields.u16()? {
            let column = match fields.u32()? {
                // The length -1 stands for null.
                u32::MAX => None,
                // A slice would keep the whole message in memory.
                length => Some(Bytes::copy_from_slice(&fields.bytes(length as usize)?)),
            };
            columns.push(column);
        }
        Ok(Self(columns))
    }

    /// Approximate size in memory.
    pub(crate) fn memory_bytes(&self) -> usize {
        size_of::<Self>() + size_of_val(&self.0[..]) + self.0.iter().flatten().map(Bytes::len).sum::<usize>()
    }

    /// Returns the bytes of a column; `None` if it is null or does not exist.
    pub fn bytes(&self, column: usize) -> Option<&Bytes> {
        self.0.get(column)?.as_ref()
    }

    /// Parses a column. Fails if it is null. Booleans are the characters `t` and `f`.
    pub fn get<T: FromStr<Err: Display>>(&self, column: usize) -> Result<T, ConnectionError> {
        self.optional(column)?.ok_or_else(|| ConnectionError::Result(format!("column {column} has no value")))
    }

    /// Parses a boolean column. Fails if it is null.
    pub fn flag(&self, column: usize) -> Result<bool, ConnectionError> {
        Ok(self.get::<char>(column)? == 't')
    }

    /// Parses a column that may be null.
    pub fn optional<T: FromStr<Err: Display>>(&self, column: usize) -> Result<Option<T>, ConnectionError> {
        let Some(text) = self.bytes(column).map(|bytes| String::from_utf8_lossy(bytes)) else { return Ok(None) };
        text.parse().map(Some).map_err(|error| ConnectionError::Result(format!("column {column} is {text:?}: {error}")))
    }
}
