//! Behaviour that the samples do not show: tolerance, fallbacks and shared memory.

use bytes::Bytes;
use quipu_kafka::{
    DecodeError, ErrorCode, Records, RequestHeader, api_versions, consumer, delete_groups, encode_request,
    encode_response, metadata, produce, sasl_authenticate,
};

use crate::{decode, header, hex, unframe};

#[test]
fn header_of_an_unknown_api_decodes() {
    let mut frame = hex("03e8 0063 00000007 0001 63 abcd");
    let expected = RequestHeader { key: 1000, version: 99, correlation_id: 7, client_id: "c".into() };
    assert_eq!(RequestHeader::decode(&mut frame), Ok(expected));
    assert_eq!(frame, hex("abcd"));
}

#[test]
fn tagged_fields_and_trailing_bytes_are_skipped() {
    let frame = hex("002a 0002 00000007 ffff 02 0502abcd 0600  02 0267 01 0901ff  ffff");
    assert_eq!(decode(frame), Ok(delete_groups::Request { groups_names: vec!["g".into()] }));
}

#[test]
fn unsupported_api_versions_gets_a_response_in_version_0() {
    let response = api_versions::Response { error_code: ErrorCode::UNSUPPORTED_VERSION, ..Default::default() };
    let buffers = encode_response::<api_versions::Request>(&header::<api_versions::Request>(99), &response);
    assert_eq!(unframe(&buffers), hex("00000007 0023 00000000"));
}

#[test]
fn null_exists_only_in_nullable_versions() {
    let frame = unframe(&encode_request(0, 7, "", &metadata::Request { topics: None, ..Default::default() }));
    assert_eq!(decode::<metadata::Request>(frame).unwrap().topics, Some(vec![]));
    assert_eq!(decode::<metadata::Request>(hex("0003 0000 00000007 ffff ffffffff")), Err(DecodeError::UnexpectedNull));
}

#[test]
fn long_string_is_cut_at_a_character_boundary() {
    for version in [0, 2] {
        let request = delete_groups::Request { groups_names: vec!["é".repeat(20_000), "a".repeat(40_000)] };
        let decoded: delete_groups::Request = decode(unframe(&encode_request(version, 7, "", &request))).unwrap();
        assert_eq!(decoded.groups_names, ["é".repeat(16_383), "a".repeat(32_767)]);
    }
}

#[test]
fn large_records_are_never_copied() {
    let (large, small) = (Bytes::from(vec![1; 2048]), Bytes::from(vec![2; 2047]));
    let pieces = vec![large.clone(), large.clone(), small, large.clone()];
    let partition = produce::RequestPartition { index: 0, records: Records(pieces.clone()) };
    let topic = produce::RequestTopic { partition_data: vec![partition], ..Default::default() };
    let buffers = encode_request(9, 7, "", &produce::Request { topic_data: vec![topic], ..Default::default() });
    let shared = Vec::from_iter(buffers.iter().map(|buffer| buffer.as_ptr() == large.as_ptr()));
    assert_eq!(shared, [false, true, true, false, true, false]);

    let frame = unframe(&buffers);
    let decoded: produce::Request = decode(frame.clone()).unwrap();
    let Records(records) = &decoded.topic_data[0].partition_data[0].records;
    assert_eq!(*records, [pieces.concat()]);
    assert!(frame.as_ptr_range().contains(&records[0].as_ptr()));
}

#[test]
fn null_records_have_no_pieces() {
    let frame = hex("0000 0003 00000007 ffff  ffff 0001 00000000 00000001 000174 00000001 00000000 ffffffff");
    assert_eq!(decode::<produce::Request>(frame).unwrap().topic_data[0].partition_data[0].records, Records(vec![]));
}

#[test]
fn other_bytes_do_not_pin_the_frame() {
    let frame = hex("0024 0000 00000007 ffff 00000002 abcd");
    let request: sasl_authenticate::Request = decode(frame.clone()).unwrap();
    assert!(frame.is_unique());
    assert_eq!(request.auth_bytes, hex("abcd"));
}

#[test]
fn consumer_data_of_a_future_version_decodes() {
    let subscription = hex("0009 00000002 000161 000162 ffffffff abcd");
    assert_eq!(consumer::subscribed_topics(&subscription), Some(vec!["a".into(), "b".into()]));
    let assignment = hex("0009 00000001 000161 00000002 00000003 00000005 ffffffff abcd");
    assert_eq!(consumer::assigned_partitions(&assignment), Some(vec![("a".into(), vec![3, 5])]));
}

#[test]
fn subscription_lists_owned_partitions_from_version_1_on() {
    assert_eq!(consumer::owned_partitions(&hex("0000 00000001 000161 ffffffff")), Some(Vec::new()));
    let cooperative = hex("0001 00000001 000161 00000002 abcd 00000001 000161 00000001 00000007");
    assert_eq!(consumer::owned_partitions(&cooperative), Some(vec![("a".into(), vec![7])]));
}

#[test]
fn encoded_assignment_has_no_user_data() {
    let encoded = consumer::encode_assignment(&vec![("a".into(), vec![3, 5])]);
    assert_eq!(encoded, hex("0000 00000001 000161 00000002 00000003 00000005 00000000"));
    assert_eq!(consumer::has_user_data(&encoded), Some(false));
    assert_eq!(consumer::has_user_data(&hex("0000 00000000 00000001 ff")), Some(true));
}
