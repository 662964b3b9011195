//! Frames with hostile lengths and values.

use quipu_kafka::{ApiKey, DecodeError, consumer, delete_groups, encode_request, metadata, produce};

use crate::{decode, hex, unframe};

#[test]
fn metadata_request_of_18_bytes_cannot_claim_two_billion_topics() {
    let frame = unframe(&[hex("0000000e 0003 0001 00000007 ffff 7fffffff")]);
    assert_eq!(decode::<metadata::Request>(frame), Err(DecodeError::Truncated { needed: 0x7fff_ffff, remaining: 0 }));
}

#[test]
fn malformed_flexible_fields_are_rejected() {
    for (body, error) in [
        ("ffffffff0f", DecodeError::Truncated { needed: 0xffff_fffe, remaining: 0 }),
        ("ffffffff1f", DecodeError::VarintOverflow),
        ("808080808000", DecodeError::VarintOverflow),
        ("00 00", DecodeError::UnexpectedNull),
        ("02 818002", DecodeError::StringTooLong { length: 32_768, max: 32_767 }),
        ("02 0361ff 00", DecodeError::InvalidUtf8 { position: 1 }),
        ("01 ffffffff0f", DecodeError::Truncated { needed: 1, remaining: 0 }),
        ("01 01 00 ffffffff0f", DecodeError::Truncated { needed: 0xffff_ffff, remaining: 0 }),
    ] {
        let frame = hex(&format!("002a 0002 00000007 ffff 00 {body}"));
        assert_eq!(decode::<delete_groups::Request>(frame), Err(error), "{body}");
    }
}

#[test]
fn nested_arrays_share_one_budget() {
    let with_partitions = |count| {
        let topic = produce::RequestTopic { partition_data: vec![Default::default(); count], ..Default::default() };
        let request = produce::Request { topic_data: vec![topic; 2], ..Default::default() };
        decode::<produce::Request>(unframe(&encode_request(9, 7, "", &request)))
    };
    assert!(with_partitions(49).is_ok());
    assert_eq!(with_partitions(50), Err(DecodeError::TooManyElements { count: 102, max: 100 }));
}

#[test]
fn unsupported_versions_are_rejected() {
    for version in [-1, 2, 14] {
        let frame = unframe(&encode_request(version, 7, "", &produce::Request::default()));
        let error = DecodeError::UnsupportedVersion { key: ApiKey::Produce, version };
        assert_eq!(decode::<produce::Request>(frame), Err(error));
    }
}

#[test]
fn malformed_consumer_data_is_rejected() {
    for data in ["", "ffff 00000000", "0000 7fffffff", "0000 ffffffff", "0000 00000001 7fff"] {
        assert_eq!(consumer::subscribed_topics(&hex(data)), None);
        assert_eq!(consumer::assigned_partitions(&hex(data)), None);
    }
}
