//! Compares every version of every message with frames from Apache Kafka's Java classes; see `Samples.java`.

use std::fmt::Debug;

use bytes::Bytes;
use quipu_kafka::{ApiKey, DecodeError, Request, decode_response, encode_request, encode_response, for_each_api};

use crate::{decode, header, hex, unframe};

#[test]
fn samples_cover_exactly_the_supported_versions() {
    for key in ApiKey::ALL {
        assert_eq!(ApiKey::from_code(key.code()), Some(key));
        for direction in ["request", "response"] {
            let matching = samples().filter(|sample| sample.key == key && sample.direction == direction);
            let mut versions: Vec<_> = matching.map(|sample| sample.version).collect();
            versions.dedup();
            assert_eq!(versions, Vec::from_iter(key.versions()), "{key:?} {direction}");
        }
    }
}

#[test]
fn fields_and_bytes_equal_kafkas() {
    for sample in samples() {
        let (message, encoded) = sample.recode(sample.frame.clone()).unwrap_or_else(|e| panic!("{sample:?}: {e}"));
        let fields = named_values(&message);
        assert_eq!(java_hash(&fields), sample.hash, "{sample:?}: {fields}");
        assert_eq!(unframe(&encoded), sample.frame, "{sample:?}");
    }
}

#[test]
fn every_truncation_is_rejected() {
    for sample in samples() {
        for length in 0..sample.frame.len() {
            let result = sample.recode(sample.frame.slice(..length));
            assert!(matches!(result, Err(DecodeError::Truncated { .. })), "{sample:?} cut to {length}: {result:?}");
        }
    }
}

#[test]
fn no_corrupt_byte_causes_a_panic() {
    for sample in samples() {
        for position in 0..sample.frame.len() {
            for byte in [0x00, 0x7f, 0x80, 0xff] {
                let mut frame = sample.frame.to_vec();
                frame[position] = byte;
                let _ = sample.recode(frame.into());
            }
        }
    }
}

#[derive(Debug)]
struct Sample {
    key: ApiKey,
    direction: &'static str,
    version: i16,
    hash: u32,
    frame: Bytes,
}

/// A decoded message and its new encoding.
type Recoded = (Box<dyn Debug>, Vec<Bytes>);

impl Sample {
    fn recode(&self, frame: Bytes) -> Result<Recoded, DecodeError> {
        macro_rules! dispatch {
            ($(($key:ident, $module:ident))*) => {
                match self.key {
                    $(ApiKey::$key => self.recode_as::<quipu_kafka::$module::Request>(frame),)*
                }
            };
        }
        for_each_api!(dispatch)
    }

    fn recode_as<R: Request>(&self, frame: Bytes) -> Result<Recoded, DecodeError> {
        let mut header = header::<R>(self.version);
        if self.direction == "request" {
            let request: R = decode(frame)?;
            let encoded = encode_request(self.version, header.correlation_id, &header.client_id, &request);
            Ok((Box::new(request), encoded))
        } else {
            let (correlation_id, response) = decode_response::<R>(self.version, frame)?;
            header.correlation_id = correlation_id;
            let encoded = encode_response::<R>(&header, &response);
            Ok((Box::new(response), encoded))
        }
    }
}

fn samples() -> impl Iterator<Item = Sample> {
    include_str!("samples.txt").lines().skip(1).map(|line| {
        let [name, direction, version, hash, frame] = Vec::from_iter(line.split(' ')).try_into().unwrap();
        Sample {
            key: ApiKey::ALL.into_iter().find(|key| key.name() == name).unwrap(),
            direction,
            version: version.parse().unwrap(),
            hash: u32::from_str_radix(hash, 16).unwrap(),
            frame: hex(frame),
        }
    })
}

/// Lists `name=value;` for all values that are not null or empty, like `namedValues` in `Samples.java`.
fn named_values(message: &dyn Debug) -> String {
    let pretty = format!("{message:#?}").replace("NONE", "0").replace("ErrorCode(", "").replace(" b\"", " \"");
    let (mut name, mut fields) = ("", String::new());
    for line in pretty.lines().map(str::trim) {
        let value;
        (name, value) = line.split_once(": ").unwrap_or((name, line));
        let value = value.strip_suffix(',').unwrap_or_default().trim_matches(['"', '[', ']', ')', '}']);
        if !matches!(value, "" | "None") {
            fields += &format!("{name}={value};");
        }
    }
    fields
}

/// Computes Java's `String.hashCode` of ASCII text.
fn java_hash(text: &str) -> u32 {
    text.bytes().fold(0, |hash, byte| hash.wrapping_mul(31).wrapping_add(byte.into()))
}
