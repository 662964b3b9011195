//! Set of codecs that a log accepts.

use std::fmt;
use std::str::FromStr;

use super::{Compression, UnknownCompression};

/// A set of codecs. The default contains all codecs, also those of later versions.
///
/// Its text is `any`, or names separated by commas: `none,lz4`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub struct Codecs(u32);

impl Codecs {
    /// Any codec.
    pub const ANY: Self = Self(0);

    /// Bits of all known codecs.
    pub(crate) const KNOWN: u32 = (1 << Compression::ALL.len()) - 1;

    /// Creates a set from its bits: bit n stands for the codec with number n in a batch's attributes. The value 0 means
    /// that any codec is allowed.
    pub const fn from_bits(bits: u32) -> Self {
        Self(bits)
    }

    /// Returns the bits that [`from_bits`](Self::from_bits) accepts.
    pub const fn bits(self) -> u32 {
        self.0
    }

    /// Returns true if the set contains every codec.
    pub const fn is_any(self) -> bool {
        self.0 == 0
    }

    /// Returns true if the set contains `codec`, or codecs of a later version, which cannot be
    /// checked here.
    pub const fn contains(self, codec: Compression) -> bool {
        self.is_any() || self.0 & !Self::KNOWN != 0 || self.0 & Self::bit(codec) != 0
    }

    const fn bit(codec: Compression) -> u32 {
        1 << codec.code()
    }
}

impl FromIterator<Compression> for Codecs {
    fn from_iter<I: IntoIterator<Item = Compression>>(codecs: I) -> Self {
        Self(codecs.into_iter().fold(0, |bits, codec| bits | Self::bit(codec)))
    }
}

impl fmt::Display for Codecs {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.is_any() {
            return f.write_str("any");
        }
        let known = Compression::ALL.into_iter().filter(|codec| self.0 & Self::bit(*codec) != 0);
        let unknown = (self.0 & !Self::KNOWN != 0).then_some("unknown");
        let names: Vec<&str> = known.map(Compression::as_str).chain(unknown).collect();
        f.write_str(&names.join(","))
    }
}

impl FromStr for Codecs {
    type Err = UnknownCompression;

    fn from_str(text: &str) -> Result<Self, UnknownCompression> {
        if text == "any" {
            return Ok(Self::ANY);
        }
        text.split(',').map(str::parse).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn set_of_codecs_survives_a_round_trip() {
        for text in ["any", "none", "lz4,zstd", "none,gzip,snappy,lz4,zstd"] {
            assert_eq!(text.parse::<Codecs>().expect("a set").to_string(), text);
        }
        for text in ["", "all", "lz4,", "lz4 zstd", "any,lz4"] {
            text.parse::<Codecs>().expect_err(text);
        }
    }

    #[test]
    fn set_of_codecs_contains_its_members_and_an_empty_one_all() {
        let some: Codecs = "none,zstd".parse().expect("a set");
        let taken: Vec<Compression> = Compression::ALL.into_iter().filter(|codec| some.contains(*codec)).collect();
        assert_eq!(taken, [Compression::None, Compression::Zstd]);
        assert!(Compression::ALL.into_iter().all(|codec| Codecs::ANY.contains(codec)));
        assert_eq!(Codecs::from_bits(some.bits()), some);
        assert_eq!(Codecs::from_bits(1 | 1 << 5).to_string(), "none,unknown");
    }
}
