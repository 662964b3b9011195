use prost::Message as _;
use prost::encoding::uint64;

use super::*;
use crate::DESCRIPTORS;

/// The message as prost generates it from `log_config.proto`.
#[derive(Clone, PartialEq, prost::Message)]
struct Generated {
    #[prost(uint32, tag = "1")]
    replicas: u32,
    #[prost(uint32, tag = "2")]
    max_batch_bytes: u32,
    #[prost(uint64, tag = "3")]
    retention_bytes: u64,
    #[prost(uint32, tag = "5")]
    codecs: u32,
    #[prost(int32, tag = "8")]
    writers: i32,
    #[prost(uint64, optional, tag = "40")]
    cursor_expiry_ms: Option<u64>,
    #[prost(uint64, tag = "51")]
    max_hold_ms: u64,
}

fn setting(name: &str) -> &'static LogSetting {
    LOG_SETTINGS.iter().find(|setting| setting.name == name).expect("it is in the table")
}

#[test]
fn configuration_is_encoded_as_the_generated_message() {
    let config = LogConfig {
        replicas: Some(3),
        max_batch_bytes: Some(1 << 20),
        retention_bytes: Some(u64::MAX),
        codecs: "none,lz4".parse().expect("codecs"),
        writers: Writers::Exclusive,
        cursor_expiry_ms: Some(0),
        max_hold_ms: Some(7),
        ..LogConfig::default()
    };
    let generated = Generated {
        replicas: 3,
        max_batch_bytes: 1 << 20,
        retention_bytes: u64::MAX,
        codecs: 0b1001,
        writers: 1,
        cursor_expiry_ms: Some(0),
        max_hold_ms: 7,
    };
    for (config, generated) in [(config, generated), (LogConfig::default(), Generated::default())] {
        let encoded = config.encode_to_vec();
        assert_eq!(encoded, generated.encode_to_vec());
        assert_eq!(encoded.len(), config.encoded_len());
        assert_eq!(LogConfig::decode(encoded.as_slice()), Ok(config));
        assert_eq!(Generated::decode(encoded.as_slice()), Ok(generated));
    }
}

#[test]
fn field_with_0_counts_as_unset_unless_0_is_in_its_range() {
    // Clients in some languages encode fields that were set to 0.
    let mut encoded = Vec::new();
    for setting in LOG_SETTINGS {
        uint64::encode(setting.number(), &0, &mut encoded);
    }
    let decoded = LogConfig {
        cursor_expiry_ms: Some(0),
        delete_retention_ms: Some(0),
        min_dirty_ratio: Some(0),
        ..LogConfig::default()
    };
    assert_eq!(LogConfig::decode(encoded.as_slice()), Ok(decoded));
    let config = LogConfig { max_batch_bytes: Some(0), ..LogConfig::default() };
    assert_eq!(config.check(), Ok(()));
    assert!(config.encode_to_vec().is_empty());
}

#[test]
fn fields_match_the_proto_file_and_are_in_order_of_their_numbers() {
    let files = prost_types::FileDescriptorSet::decode(DESCRIPTORS).expect("descriptors");
    let fields = |message: &str| -> Vec<(u32, String)> {
        let messages = files.file.iter().flat_map(|file| &file.message_type);
        let fields =
            messages.filter(|descriptor| descriptor.name() == message).flat_map(|descriptor| &descriptor.field);
        fields.map(|field| (field.number().unsigned_abs(), field.name().to_owned())).collect()
    };
    let config: Vec<_> = LOG_SETTINGS.iter().map(|setting| (setting.number(), setting.name.to_owned())).collect();
    assert!(config.is_sorted_by(|one, other| one.0 < other.0), "fields are encoded in the order of their numbers");
    assert_eq!(fields("LogConfig"), config);
    let alterable = LOG_SETTINGS.iter().filter(|setting| setting.is_alterable());
    let alteration: Vec<_> =
        alterable.map(|setting| (setting.number_in_alterations(), setting.name.to_owned())).collect();
    assert!(alteration.is_sorted_by(|one, other| one.0 < other.0));
    assert_eq!(fields("LogAlteration"), alteration);
}

#[test]
fn alteration_changes_only_the_given_settings_and_0_removes_a_limit() {
    let before = LogConfig { retention_bytes: Some(5), cursor_expiry_ms: Some(9), ..LogConfig::default() };
    let change = LogAlteration {
        retention_bytes: Some(None),
        retention_ms: Some(Some(7)),
        cursor_expiry_ms: Some(Some(0)),
        ..LogAlteration::default()
    };
    let decoded = LogAlteration::decode(change.encode_to_vec().as_slice()).expect("an alteration");
    assert_eq!(decoded, change);
    let expected = LogConfig { retention_ms: Some(7), cursor_expiry_ms: Some(0), ..LogConfig::default() };
    assert_eq!(change.applied_to(before), Ok(expected));
    assert_eq!(LogAlteration::default().applied_to(before), Ok(before));
}

#[test]
fn values_out_of_their_range_are_refused_with_the_range() {
    let refusal = |config: LogConfig| config.check().expect_err("it is refused").to_string();
    let range = "max_batch_bytes: 1023 is not from 1024 to 67108864";
    assert_eq!(refusal(LogConfig { max_batch_bytes: Some(1023), ..LogConfig::default() }), range);
    assert!(refusal(LogConfig { codecs: Codecs::from_bits(1 << 5), ..LogConfig::default() }).contains("none,gzip"));
    assert!(refusal(LogConfig { writers: Writers::Unknown(2), ..LogConfig::default() }).contains("exclusive (1)"));
    let unset = LogAlteration { max_batch_bytes: Some(Some(0)), ..LogAlteration::default() };
    unset.applied_to(LogConfig::default()).expect_err("a log has such a limit");
}

#[test]
fn values_survive_a_round_trip_as_text() {
    for (name, text, value) in [
        ("retention_ms", "1", 1),
        ("cursor_expiry_ms", "0", 0),
        ("codecs", "none,lz4", 0b1001),
        ("codecs", "any", 0),
        ("writers", "exclusive", 1),
    ] {
        assert_eq!(setting(name).parse(text), Ok(value), "{name}");
        assert_eq!(setting(name).text(value), text, "{name}");
    }
    assert_eq!(setting("retention_ms").parse("none"), Ok(0));
    assert_eq!(setting("retention_ms").parse("7d"), Ok(604_800_000));
    assert_eq!(setting("retention_bytes").parse("1.5GiB"), Ok(3 << 29));
    assert_eq!(setting("max_batch_bytes").parse("4GiB").unwrap_err().to_string(), "expected 1KiB to 64MiB");
    setting("retention_bytes").parse("0GB").expect_err("only none removes a limit");
    for text in ["", "0", "-1", "1.5", "None", "18446744073709551616"] {
        setting("retention_ms").parse(text).expect_err(text);
    }
    setting("replicas").parse("0").expect_err("no replica");
    setting("replicas").parse("none").expect_err("it is no limit");
}
