//! The types of fields, and the encoding of each.

use bytes::Bytes;

use crate::reader::Reader;
use crate::writer::Writer;
use crate::{DecodeError, ErrorCode};

/// Id of a topic. Zero means no id.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Uuid(pub u128);

/// Record batches, in pieces that are concatenated on the wire.
///
/// Decoding yields one slice of the frame, or no piece if the field is null or empty.
/// Encoding does not copy pieces of 2 KiB or more.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Records(pub Vec<Bytes>);

/// A value with an encoding. The trait is not exported, which seals [`crate::Request`].
pub trait Wire: Sized {
    /// Decodes a value in the version of the reader.
    fn read(reader: &mut Reader) -> Result<Self, DecodeError>;
    /// Encodes the value in the version of the writer.
    fn write(&self, writer: &mut Writer);
}

/// Writes an optional field in a version that does not allow null.
pub(crate) fn write_or_empty<T: Wire + Default>(value: Option<&T>, writer: &mut Writer) {
    value.unwrap_or(&T::default()).write(writer);
}

macro_rules! numbers {
    ($($type:ty),*) => {$(
        impl Wire for $type {
            fn read(reader: &mut Reader) -> Result<Self, DecodeError> {
                reader.fixed().map(Self::from_be_bytes)
            }

            fn write(&self, writer: &mut Writer) {
                writer.copy(&self.to_be_bytes());
            }
        }
    )*};
}

numbers!(i8, i16, i32, i64, u16, u128, f64);

impl Wire for bool {
    fn read(reader: &mut Reader) -> Result<Self, DecodeError> {
        Ok(i8::read(reader)? != 0)
    }

    fn write(&self, writer: &mut Writer) {
        i8::from(*self).write(writer);
    }
}

impl Wire for Uuid {
    fn read(reader: &mut Reader) -> Result<Self, DecodeError> {
        u128::read(reader).map(Self)
    }

    fn write(&self, writer: &mut Writer) {
        self.0.write(writer);
    }
}

impl Wire for ErrorCode {
    fn read(reader: &mut Reader) -> Result<Self, DecodeError> {
        i16::read(reader).map(Self)
    }

    fn write(&self, writer: &mut Writer) {
        self.0.write(writer);
    }
}

impl Wire for String {
    fn read(reader: &mut Reader) -> Result<Self, DecodeError> {
        reader.string()?.ok_or(DecodeError::UnexpectedNull)
    }

    fn write(&self, writer: &mut Writer) {
        writer.string(Some(self));
    }
}

impl Wire for Option<String> {
    fn read(reader: &mut Reader) -> Result<Self, DecodeError> {
        reader.string()
    }

    fn write(&self, writer: &mut Writer) {
        writer.string(self.as_deref());
    }
}

impl Wire for Bytes {
    fn read(reader: &mut Reader) -> Result<Self, DecodeError> {
        // A slice would keep the whole frame in memory while a group stores the value.
        Ok(Self::copy_from_slice(&reader.bytes()?.ok_or(DecodeError::UnexpectedNull)?))
    }

    fn write(&self, writer: &mut Writer) {
        writer.length(Some(self.len()));
        writer.copy(self);
    }
}

impl Wire for Records {
    fn read(reader: &mut Reader) -> Result<Self, DecodeError> {
        Ok(Self(reader.bytes()?.filter(|bytes| !bytes.is_empty()).into_iter().collect()))
    }

    fn write(&self, writer: &mut Writer) {
        writer.length(Some(self.0.iter().map(Bytes::len).sum()));
        for piece in &self.0 {
            writer.share_or_copy(piece);
        }
    }
}

impl<T: Wire> Wire for Vec<T> {
    fn read(reader: &mut Reader) -> Result<Self, DecodeError> {
        Option::<Self>::read(reader)?.ok_or(DecodeError::UnexpectedNull)
    }

    fn write(&self, writer: &mut Writer) {
        writer.length(Some(self.len()));
        for element in self {
            element.write(writer);
        }
    }
}

impl<T: Wire> Wire for Option<Vec<T>> {
    fn read(reader: &mut Reader) -> Result<Self, DecodeError> {
        let Some(length) = reader.array_length()? else { return Ok(None) };
        // The vector grows with the decoded elements, never with the claimed length.
        let mut elements = Vec::new();
        for _ in 0..length {
            elements.push(T::read(reader)?);
        }
        Ok(Some(elements))
    }

    fn write(&self, writer: &mut Writer) {
        match self {
            Some(elements) => elements.write(writer),
            None => writer.length(None),
        }
    }
}
