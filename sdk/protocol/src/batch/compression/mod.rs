//! Compression of a batch's records as one frame, and decompression that does not trust the frame's
//! headers.
//!
//! Frames of all codecs declare sizes: of the content, of windows, of blocks. Output buffers are
//! never sized by a declaration alone. Each decoder computes the maximum that the given bytes can
//! yield, from the frame's block headers or from the maximum ratio of the format. It allocates the
//! minimum of this, the declared size and the caller's limit. The input must be exactly one frame:
//! no second frame, no skippable one, no dictionary.

mod gzip;
mod lz4;
mod snappy;
mod zstandard;

use std::cell::RefCell;
use std::str::FromStr;

use super::BatchError;

/// Codec of a batch's records.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash, derive_more::Display)]
#[display("{}", self.as_str())]
pub enum Compression {
    /// No compression.
    #[default]
    None,
    /// One gzip member: slow, but supported everywhere.
    Gzip,
    /// Snappy blocks in xerial's framing: fast, modest.
    Snappy,
    /// One LZ4 frame: fast, modest.
    Lz4,
    /// One Zstandard frame: slower, denser.
    Zstd,
}

impl Compression {
    /// All codecs.
    pub const ALL: [Self; 5] = [Self::None, Self::Gzip, Self::Snappy, Self::Lz4, Self::Zstd];

    /// Name on the command line and in configuration.
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::None => "none",
            Self::Gzip => "gzip",
            Self::Snappy => "snappy",
            Self::Lz4 => "lz4",
            Self::Zstd => "zstd",
        }
    }

    /// Number in a batch's attributes.
    pub(super) const fn code(self) -> u16 {
        match self {
            Self::None => 0,
            Self::Gzip => 1,
            Self::Snappy => 2,
            Self::Lz4 => 3,
            Self::Zstd => 4,
        }
    }

    pub(super) const fn from_code(code: u8) -> Option<Self> {
        match code {
            0 => Some(Self::None),
            1 => Some(Self::Gzip),
            2 => Some(Self::Snappy),
            3 => Some(Self::Lz4),
            4 => Some(Self::Zstd),
            _ => None,
        }
    }
}

/// The text is not the name of a codec.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("unknown codec {name:?}: expected none, gzip, snappy, lz4 or zstd")]
pub struct UnknownCompression {
    /// The text.
    pub name: String,
}

impl FromStr for Compression {
    type Err = UnknownCompression;

    fn from_str(name: &str) -> Result<Self, UnknownCompression> {
        let known = Self::ALL.into_iter().find(|known| known.as_str() == name);
        known.ok_or_else(|| UnknownCompression { name: name.to_owned() })
    }
}

/// A codec, with state that is reused for further batches.
pub(super) enum Compressor {
    None,
    Gzip(gzip::Compressor),
    Snappy(snappy::Compressor),
    Lz4(lz4::Compressor),
    Zstd(zstandard::Compressor),
}

impl Compressor {
    pub(super) fn new(compression: Compression) -> Self {
        match compression {
            Compression::None => Self::None,
            Compression::Gzip => Self::Gzip(gzip::Compressor::default()),
            Compression::Snappy => Self::Snappy(snappy::Compressor::new()),
            Compression::Lz4 => Self::Lz4(lz4::Compressor::default()),
            Compression::Zstd => Self::Zstd(zstandard::Compressor::default()),
        }
    }

    /// Compresses `plain` into one frame. `None` if it would not get smaller.
    pub(super) fn compress(&mut self, plain: &[u8]) -> Option<(Compression, &[u8])> {
        let (compression, frame) = match self {
            Self::None => return None,
            Self::Gzip(gzip) => (Compression::Gzip, gzip.compress(plain)?),
            Self::Snappy(snappy) => (Compression::Snappy, snappy.compress(plain)?),
            Self::Lz4(lz4) => (Compression::Lz4, lz4.compress(plain)?),
            Self::Zstd(zstd) => (Compression::Zstd, zstd.compress(plain)?),
        };
        (frame.len() < plain.len()).then_some((compression, frame))
    }
}

/// State that a thread reuses for further batches: creating a decoder takes longer than decoding a
/// small batch.
#[derive(Default)]
struct Decoder {
    contexts: Contexts,
    plain: Vec<u8>,
}

/// Contexts of the codecs that need one. Each is created for its first frame.
#[derive(Default)]
struct Contexts {
    gzip: gzip::Decompressor,
    zstd: zstandard::Decompressor,
}

/// Maximum size of the buffer that a decoder keeps for the next batch, bytes.
const KEPT_BYTES: usize = 1 << 20;

thread_local! {
    static DECODER: RefCell<Decoder> = RefCell::default();
}

/// Calls `look` with the decompressed form of `body`, or with `body` itself if it is not
/// compressed.
pub(super) fn with_plain<T>(
    compression: Compression,
    body: &[u8],
    max_bytes: usize,
    look: impl FnOnce(&[u8]) -> Result<T, BatchError>,
) -> Result<T, BatchError> {
    if compression == Compression::None {
        within(body.len(), max_bytes)?;
        return look(body);
    }
    DECODER.with_borrow_mut(|Decoder { contexts, plain }| {
        plain.clear();
        let seen = decompress(contexts, compression, body, max_bytes, plain).and_then(|()| look(plain));
        if plain.capacity() > KEPT_BYTES {
            *plain = Vec::new();
        }
        seen
    })
}

/// Returns the decompressed form of `body`.
pub(super) fn plain(compression: Compression, body: &[u8], max_bytes: usize) -> Result<Vec<u8>, BatchError> {
    let mut plain = Vec::new();
    DECODER.with_borrow_mut(|decoder| decompress(&mut decoder.contexts, compression, body, max_bytes, &mut plain))?;
    // The buffer was allocated for the largest content that the frame could have had.
    if plain.capacity() / 2 > plain.len() {
        plain.shrink_to_fit();
    }
    Ok(plain)
}

fn decompress(
    contexts: &mut Contexts,
    compression: Compression,
    body: &[u8],
    max_bytes: usize,
    plain: &mut Vec<u8>,
) -> Result<(), BatchError> {
    match compression {
        Compression::None => plain.extend_from_slice(body),
        Compression::Gzip => contexts.gzip.decompress(body, max_bytes, plain)?,
        Compression::Snappy => snappy::decompress(body, max_bytes, plain)?,
        Compression::Lz4 => lz4::decompress(body, max_bytes, plain)?,
        Compression::Zstd => contexts.zstd.decompress(body, max_bytes, plain)?,
    }
    within(plain.len(), max_bytes)
}

fn within(actual: usize, limit: usize) -> Result<(), BatchError> {
    if actual > limit { Err(too_large(limit, actual as u64)) } else { Ok(()) }
}

const fn too_large(limit: usize, actual: u64) -> BatchError {
    BatchError::TooLarge { bound: "max_decompressed_bytes", limit: limit as u64, actual }
}

fn broken(reason: impl Into<String>) -> BatchError {
    BatchError::Compression { reason: reason.into() }
}

/// Removes the next `count` bytes from a frame.
fn take<'a>(frame: &mut &'a [u8], count: usize) -> Result<&'a [u8], BatchError> {
    let (taken, rest) = frame.split_at_checked(count).ok_or_else(|| broken("the frame is cut off"))?;
    *frame = rest;
    Ok(taken)
}

/// Removes the next `count` bytes, at most 8, as a little-endian number.
fn take_number(frame: &mut &[u8], count: usize) -> Result<u64, BatchError> {
    let mut wide = [0; 8];
    wide[..count].copy_from_slice(take(frame, count)?);
    Ok(u64::from_le_bytes(wide))
}
