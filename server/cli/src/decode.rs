//! Decodes lines of text into records: the reverse of [`record`](super::record).

use std::fmt;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use clap::ValueEnum;
use quipu_sdk::{Header, ProducerConfig, Record, Timestamp};
use serde::Deserialize;
use serde::de::{Deserializer, Error as _, IgnoredAny};

/// Format of an input line.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, ValueEnum)]
pub(crate) enum LineFormat {
    /// The line is the value. With --key-separator, it is the key and the value.
    #[default]
    Raw,
    /// A JSON object as printed by quipu read --format json: timestamp (ms since 1970), key, value,
    /// headers. Keys and values are base64, and null or missing if there is none. A missing
    /// timestamp becomes the current time. The offset is ignored.
    Json,
}

/// Decodes lines into records.
#[derive(Clone, Debug, Default)]
pub(crate) struct LineDecoder {
    pub(crate) format: LineFormat,
    /// Separator between the key and the value of a raw line.
    pub(crate) key_separator: Option<KeySeparator>,
    /// Value of a raw line that stands for no value.
    pub(crate) tombstone: Option<String>,
}

/// Separator between key and value: at least one byte.
#[derive(Clone, PartialEq, Eq)]
pub(crate) struct KeySeparator(String);

/// Reason why a line is not a record.
#[derive(Debug, thiserror::Error)]
pub(crate) enum DecodeError {
    #[error("no key separator {separator:?} (--key-separator)")]
    NoSeparator { separator: KeySeparator },
    #[error("invalid record in JSON: {0}")]
    Json(#[from] serde_json::Error),
}

impl std::str::FromStr for KeySeparator {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let text = text.replace("\\t", "\t");
        if text.is_empty() { Err("expected at least one character") } else { Ok(Self(text)) }
    }
}

impl fmt::Debug for KeySeparator {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Debug::fmt(&self.0, f)
    }
}

impl LineDecoder {
    /// Returns the maximum length of a line, in bytes. No log could accept the record of a longer line.
    pub(crate) const fn max_line_bytes(&self) -> usize {
        match self.format {
            LineFormat::Raw => ProducerConfig::MAX_BATCH_BYTES,
            // Base64 is a third longer.
            LineFormat::Json => 2 * ProducerConfig::MAX_BATCH_BYTES,
        }
    }

    /// Decodes `line`. A record without a timestamp gets `now`.
    pub(crate) fn decode(&self, line: Bytes, now: Timestamp) -> Result<Record, DecodeError> {
        match (self.format, &self.key_separator) {
            (LineFormat::Json, _) => {
                let JsonRecord { timestamp, key, value, headers, .. } = serde_json::from_slice(&line)?;
                let bytes = |piece: Option<Base64>| piece.map(|Base64(bytes)| bytes);
                let header = |header: JsonHeader| Header { key: header.key, value: bytes(header.value) };
                Ok(Record {
                    timestamp: timestamp.map_or(now, Timestamp::new),
                    key: bytes(key),
                    value: bytes(value),
                    headers: headers.into_iter().map(header).collect(),
                })
            }
            (LineFormat::Raw, None) => Ok(Record::new(now, line)),
            (LineFormat::Raw, Some(separator)) => {
                let length = separator.0.len();
                let at = line.windows(length).position(|bytes| bytes == separator.0.as_bytes());
                let at = at.ok_or_else(|| DecodeError::NoSeparator { separator: separator.clone() })?;
                let key = line.slice(..at);
                let value = line.slice(at + length..);
                let is_tombstone = self.tombstone.as_ref().is_some_and(|text| value == text.as_bytes());
                let value = (!is_tombstone).then_some(value);
                Ok(Record { timestamp: now, key: Some(key), value, headers: Vec::new() })
            }
        }
    }
}

/// A record as [`Format::Json`](super::record::Format::Json) prints it.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct JsonRecord {
    timestamp: Option<i64>,
    key: Option<Base64>,
    value: Option<Base64>,
    #[serde(default)]
    headers: Vec<JsonHeader>,
    /// Accepted and ignored, because the log assigns a new offset.
    #[serde(default, rename = "offset")]
    _offset: IgnoredAny,
    /// Accepted and ignored. `quipu group join` and reads of topics print this field.
    #[serde(default, rename = "log")]
    _log: IgnoredAny,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct JsonHeader {
    key: String,
    value: Option<Base64>,
}

/// Bytes in base64.
struct Base64(Bytes);

impl<'de> Deserialize<'de> for Base64 {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let text = String::deserialize(deserializer)?;
        let bytes =
            STANDARD.decode(&text).map_err(|error| D::Error::custom(format_args!("invalid base64: {error}")))?;
        Ok(Self(bytes.into()))
    }
}

#[cfg(test)]
mod tests {
    use quipu_sdk::{Offset, ReadRecord};

    use super::super::record::Format;
    use super::*;

    const NOW: Timestamp = Timestamp::new(1_790_000_000_000);

    fn json(line: &str) -> Result<Record, String> {
        let decoder = LineDecoder { format: LineFormat::Json, ..LineDecoder::default() };
        decoder.decode(Bytes::copy_from_slice(line.as_bytes()), NOW).map_err(|error| error.to_string())
    }

    #[test]
    fn printed_json_record_can_be_read_again() {
        let bytes = |bytes: &'static [u8]| Some(Bytes::from_static(bytes));
        let header = |key: &str, value| Header { key: key.to_owned(), value };
        let records = [
            Record { timestamp: Timestamp::new(-1), key: None, value: None, headers: vec![] },
            Record { timestamp: Timestamp::new(0), key: bytes(b""), value: bytes(b""), headers: vec![] },
            Record {
                timestamp: NOW,
                key: bytes(b"\0\xff\n"),
                value: bytes(b"\"{}\r\n"),
                headers: vec![header("trace", bytes(b"\x80")), header("trace", None), header("ü \"\n", bytes(b""))],
            },
        ];
        for record in records {
            let Record { timestamp, key, value, headers } = record.clone();
            let printed = ReadRecord::new(Offset::new(7), Record { timestamp, key, value, headers });
            let (mut line, mut of_log) = (Vec::new(), Vec::new());
            Format::Json.write(&mut line, &printed).expect("memory is written");
            Format::Json
                .write_of(&mut of_log, &"orders".parse().expect("a name"), &printed)
                .expect("memory is written");
            for line in [line, of_log] {
                let line = String::from_utf8(line).expect("text");
                assert_eq!(json(&line), Ok(record.clone()), "{line}");
            }
        }
    }

    #[test]
    fn json_record_may_omit_fields_but_not_have_unknown_ones() {
        assert_eq!(json(r#"{"value":"b25l"}"#), Ok(Record::new(NOW, Bytes::from_static(b"one"))));
        assert_eq!(json("{}"), Ok(Record { value: None, ..Record::new(NOW, Bytes::new()) }));
        for (line, expect) in [
            (r#"{"vlaue":"b25l"}"#, "unknown field `vlaue`"),
            (r#"{"value":"one"}"#, "invalid base64"),
            (r#"{"headers":[{"value":null}]}"#, "missing field `key`"),
            (r#"{"value":"b25l"} {}"#, "trailing characters"),
            ("", "EOF"),
            ("one", "expected value"),
        ] {
            let error = json(line).expect_err(line);
            assert!(error.starts_with("invalid record in JSON: ") && error.contains(expect), "{line}: {error}");
        }
    }

    #[test]
    fn key_ends_at_the_first_separator() {
        let decode = |separator: &str, line: &'static str| {
            let decoder = LineDecoder {
                format: LineFormat::Raw,
                key_separator: Some(separator.parse().expect("good")),
                tombstone: None,
            };
            let record = decoder.decode(Bytes::from_static(line.as_bytes()), NOW).map_err(|error| error.to_string())?;
            Ok((record.key.expect("a key"), record.value.expect("a value")))
        };
        let pair = |key: &'static str, value: &'static str| Ok((Bytes::from(key), Bytes::from(value)));
        assert_eq!(decode(":", "a:b:c"), pair("a", "b:c"));
        assert_eq!(decode("::", "a:b::c"), pair("a:b", "c"));
        assert_eq!(decode("\\t", "\t"), pair("", ""));
        assert_eq!(decode("\\t", "a:b"), Err("no key separator \"\\t\" (--key-separator)".to_owned()));
        assert!("".parse::<KeySeparator>().is_err());
    }
}
