//! Tests of accepted and rejected drafts, and of the messages.

use super::super::ConfigError;
use super::super::keys::OTHERS;
use super::super::origin::Origin;
use super::super::settings::SETTINGS;
use super::Draft;

fn three_nodes() -> Draft {
    Draft::new().node(1).peers_text("1=a:7001,2=b:7001,3=c:7001").expect("three peers")
}

/// Message of the error for `draft`.
fn refusal(draft: Result<Draft, ConfigError>) -> String {
    draft.and_then(Draft::validate).expect_err("is refused").to_string()
}

#[test]
fn flags_override_the_file_and_the_file_overrides_defaults() {
    let file = "node_id = 1\nlisten = \"0.0.0.0:1\"\n[peers]\n1 = \"a:7001\"\n[raft]\nheartbeat_ms = 50\n[journal]\ntail_cache_bytes = 2_000_000\n";
    let config = Draft::new()
        .toml(file)
        .and_then(|draft| draft.set_text("raft.heartbeat_ms=70"))
        .map(|draft| draft.listen("0.0.0.0:2"))
        .and_then(Draft::validate)
        .expect("is valid");
    assert_eq!(config.settings().heartbeat_ms, 70, "the flag");
    assert_eq!(config.settings().tail_cache_bytes, 2_000_000, "the file");
    assert_eq!(config.settings().election_timeout_min_ms, 500, "the default");
    assert_eq!(config.listen(), "0.0.0.0:2");
    assert_eq!(config.advertised(), "a:7001");
}

#[test]
fn overriding_the_data_directory_of_a_file_gives_a_warning() {
    let of_file = || Draft::new().on_layer(Origin::File("quipu.toml".into())).data_directory("/data");
    let with_variable = |path| of_file().on_layer(Origin::Environment("QUIPU_DATA_DIR".into())).data_directory(path);
    assert_eq!(of_file().data_directory_warning(), None);
    assert_eq!(with_variable("/data").data_directory_warning(), None);
    assert_eq!(Draft::new().data_directory("/a").data_directory("/b").data_directory_warning(), None);
    assert_eq!(
        with_variable("/other").data_directory_warning().expect("is overridden"),
        "the data is in /other (source: QUIPU_DATA_DIR), and not in /data, which the configuration file names"
    );
}

#[test]
fn node_listens_at_its_own_entry_in_peers_by_default() {
    assert_eq!(three_nodes().validate().expect("is valid").listen(), "a:7001");
}

#[test]
fn kafka_advertises_an_address_that_clients_can_reach() {
    let advertised = |draft: Draft| {
        let config = draft.validate().expect("is valid");
        config.kafka_advertised(&config.kafka_listeners()[0], 9)
    };
    for (listen, expect) in [("k:0", "k:9"), ("[::1]:9", "[::1]:9"), ("0.0.0.0:9", "a:9"), ("[::]:9", "a:9")] {
        assert_eq!(advertised(three_nodes().kafka(listen)), expect);
    }
    let file = three_nodes().toml("[kafka]\nlisten = \"k:9\"\nadvertise = \"nat:1\"").expect("parses");
    assert_eq!(advertised(file.clone()), "nat:1");
    assert!(refusal(file.clone().set_text("kafka.advertise=0.0.0.0:1")).contains("clients can connect to"));
    assert!(refusal(file.set_text("kafka.listen=a:7001")).contains("an address of its own"));
    assert!(refusal(three_nodes().set_text("kafka.advertise=nat:1")).contains("kafka.listen is missing"));
}

#[test]
fn values_with_which_no_node_starts_as_meant_are_refused() {
    for setting in [
        "kafka.listen=[127.0.0.1]:1",
        "telemetry.otlp_endpoint=[host]:1",
        "archive.store=",
        "archive.store=file://",
        "archive.store=s3:bucket",
        "archive.store=GCS:/bucket",
        "security.certs_dir=",
    ] {
        let (key, _) = setting.split_once('=').expect("has a key");
        let message = refusal(three_nodes().set_text(setting));
        assert!(message.starts_with(&format!("{key} = ")), "{setting}: {message}");
    }
}

#[test]
fn refusals_do_not_repeat_the_secrets_in_a_url() {
    let flags = [
        "archive.store=az://container/prefix?sig=SECRET",
        "archive.store=s3://key:123/SECRET@bucket",
        "telemetry.otlp_endpoint=http://ann:SECRET@host:4317",
        "telemetry.otlp_endpoint=http://host:4317?token=SECRET",
        "https://ann:SECRET@host",
    ];
    let files = [
        "join = 'ann:SECRET@host:7001'",
        "[oauth]\njwks = https://ann:SECRET@host",
        "[oauth]\njwks = ['https://host?key=SECRET']",
        "[oauth]\naudience = 'quipu'\nissuer = 'https://host?key=SECRET'",
    ];
    let of_flags = flags.map(|flag| three_nodes().set_text(flag));
    let of_files = files.map(|file| three_nodes().toml(file));
    for draft in of_flags.into_iter().chain(of_files) {
        let message = refusal(draft);
        assert!(message.contains('…') && !message.contains("SECRET"), "{message}");
    }
}

#[test]
fn unknown_keys_are_refused_with_the_nearest_known_one() {
    let check = |text: &str, expect: &str| assert_eq!(refusal(three_nodes().toml(text)), expect, "{text}");
    check("[raft]\nheartbeet_ms = 1", "unknown key \"raft.heartbeet_ms\"; did you mean \"raft.heartbeat_ms\"?");
    check("lisen = \"a:1\"", "unknown key \"lisen\"; did you mean \"listen\"?");
    check("[jurnal]\nsegment_bytes = 1", "unknown key \"jurnal\"; did you mean \"journal\"?");
    check("[colours]\nred = 1", "unknown key \"colours\"");
    check("raft = 3", "raft = 3: expected a table of settings");
}

#[test]
fn values_of_the_wrong_type_or_range_are_refused_with_their_name() {
    let check = |text: &str, expect: &str| assert_eq!(refusal(three_nodes().toml(text)), expect, "{text}");
    check(
        "[raft]\nheartbeat_ms = \"soon\"",
        "raft.heartbeat_ms = \"soon\": expected a duration such as 500ms, 1h30m or 7d (units: ms, s, m, h, d, w, y)",
    );
    check("[raft]\nheartbeat_ms = -1", "raft.heartbeat_ms = -1: expected a number that is not negative");
    check("[raft]\nheartbeat_ms = 5", "raft.heartbeat_ms = 5: expected 10 to 10000 ms");
    check(
        "[journal]\nsegment_bytes = 268435457",
        "journal.segment_bytes = 268435457: expected a multiple of 1 MiB (1048576)",
    );
    check("node_id = 0", "node_id = 0: expected a number from 1");
    check("listen = 7001", "listen = 7001: expected a string");
    check("listen = \"7001\"", "listen = \"7001\": expected host:port, such as 127.0.0.1:7001");
    check("http = \"metrics\"", "http = \"metrics\": expected host:port, such as 127.0.0.1:7001");
    check("listen = \"a:99999\"", "listen = \"a:99999\": expected host:port, such as 127.0.0.1:7001");
    check("peers = 3", "peers = 3: expected a table of node numbers and addresses");
    assert!(refusal(three_nodes().toml("[raft")).starts_with("the configuration is not TOML"));
}

#[test]
fn contradictory_settings_are_refused_with_both_names() {
    let check = |draft: Result<Draft, ConfigError>, first: &str, second: &str| {
        let message = refusal(draft);
        assert!(message.contains(first) && message.contains(second), "{message}");
    };
    let set = |text: &str| three_nodes().set_text(text);
    check(set("raft.heartbeat_ms=500"), "raft.heartbeat_ms = 500", "raft.election_timeout_min_ms = 500");
    check(set("raft.election_timeout_min_ms=1000"), "election_timeout_min_ms = 1000", "election_timeout_max_ms = 1000");
    check(set("log.max_decompressed_bytes=4096"), "log.max_batch_bytes = 1048576", "max_decompressed_bytes = 4096");
    check(Ok(three_nodes().http("a:7001")), "listen = a:7001", "http = a:7001");
    check(Ok(three_nodes().node(4)), "node_id = 4", "peers = 1, 2, 3");
    check(three_nodes().peers_text("1=a:1,2=a:1"), "peers.1 = a:1", "peers.2 = a:1");
    check(three_nodes().peers_text("1=a:1,1=b:1"), "peers.1 = a:1", "peers.1 = b:1");
}

#[test]
fn missing_settings_are_named_with_their_flags() {
    assert_eq!(
        refusal(Draft::new().peers_text("1=a:1")),
        "node_id is missing: give --node-id, set QUIPU_NODE_ID, or write it into the configuration file"
    );
    assert!(refusal(Ok(Draft::new().node(1))).starts_with("peers is missing: give --peers"));
}

#[test]
fn internal_parameters_are_no_settings() {
    assert!(matches!(three_nodes().toml("[raft]\nreplication_bytes = 7"), Err(ConfigError::UnknownKey { .. })));
    assert!(matches!(three_nodes().set_text("log.floor_step_bytes=7"), Err(ConfigError::UnknownKey { .. })));
    let changed = three_nodes().set_internal_text("log.floor_step_bytes=7").and_then(Draft::validate);
    assert_eq!(changed.expect("is valid").settings().floor_step_bytes, 7, "a test may change them");
}

#[test]
fn peers_need_addresses_that_others_can_connect_to() {
    let peers = |second: &str| Draft::new().node(1).peers_text(&format!("1=10.0.0.1:7001,2={second}:7001"));
    for host in [
        "0.0.0.0",
        "0",
        "0.0",
        "0.1.2.3",
        "[::]",
        "[0:0:0:0:0:0:0:0]",
        "[::ffff:0.0.0.0]",
        "255.255.255.255",
        "224.0.0.1",
        "[ff02::1]",
    ] {
        assert_eq!(
            refusal(peers(host)),
            format!(
                "peers.2 = {host}:7001: expected an address that the other nodes and clients can connect to \
                 (0.0.0.0 is for listen)"
            )
        );
    }
    for host in ["10.0.0.2", "[fd00::1]", "[fe80::1%eth0]", "node-2", "0.example", "localhost.example"] {
        peers(host).and_then(Draft::validate).unwrap_or_else(|error| panic!("{host}: {error}"));
    }
    // Addresses of one machine, and of several.
    for host in ["127.0.0.1", "localhost", "[::1]"] {
        let message = refusal(peers(host));
        assert!(
            message.starts_with(&format!("peers.2 = {host}:7001 contradicts peers.1 = 10.0.0.1:7001")),
            "{message}"
        );
        let local = Draft::new().node(1).peers_text(&format!("1=127.0.0.1:7001,2={host}:7002"));
        local.and_then(Draft::validate).expect("a cluster of one machine");
    }
}

#[test]
fn node_without_certificates_listens_on_loopback_only_unless_it_is_insecure() {
    let exposed =
        |draft: Draft| draft.validate().expect("is valid").check_exposure().err().map(|error| error.to_string());
    let local = || Draft::new().node(1).peers_text("1=127.0.0.1:7001").expect("one peer");
    assert_eq!(exposed(local().http("localhost:7002").metrics("[::1]:7003")), None);
    let setters: [fn(Draft, String) -> Draft; 3] = [Draft::listen, Draft::http, Draft::metrics];
    for address in ["0.0.0.0:7004", "[::]:7004", "10.0.0.1:7004", "localhost.example:7004"] {
        for set in setters {
            let draft = || set(local(), address.to_owned());
            let message = exposed(draft()).expect(address);
            assert!([address, "--certs", "--insecure"].iter().all(|part| message.contains(part)), "{message}");
            assert_eq!(exposed(draft().certs_directory("certs")), None);
            assert_eq!(exposed(draft().set("security.insecure", 1).expect("a setting")), None);
        }
    }
}

#[test]
fn each_value_is_shown_with_its_origin() {
    let draft = Draft::new()
        .environment([("QUIPU_RAFT_HEARTBEAT_MS".into(), "60".into())])
        .and_then(|draft| draft.node(1).peers_text("1=a:7001"))
        .expect("is read");
    let entries = draft.entries();
    let check = |key: &str, value: Option<&str>, origin: &str| {
        let entry = entries.iter().find(|entry| entry.key == key).expect(key);
        assert_eq!((entry.value.as_deref(), entry.origin.to_string().as_str()), (value, origin), "{key}");
    };
    check("node_id", Some("1"), "flag");
    check("peers", Some("1=a:7001"), "flag");
    check("listen", Some("a:7001"), "default");
    check("http", None, "default");
    check("raft.heartbeat_ms", Some("60"), "QUIPU_RAFT_HEARTBEAT_MS");
    check("log.check_records", Some("true"), "default");
    assert_eq!(entries.len(), SETTINGS.len() + OTHERS.len());
}

#[test]
fn sizes_and_durations_have_units_in_files_and_flags() {
    let draft = Draft::new().toml("[raft]\nsleep_after_ms = \"1.5m\"").expect("a duration");
    let draft = draft.set_text("journal.segment_bytes=128MiB").expect("a size");
    assert_eq!((draft.settings.sleep_after_ms, draft.settings.segment_bytes), (90_000, 128 << 20));
    let refused = draft.set_text("raft.max_awake_logs=1kB").expect_err("a count has no unit");
    assert_eq!(refused.to_string(), "raft.max_awake_logs = \"1kB\": expected a number that is not negative");
}

#[test]
fn hosts_of_the_console_are_plain_names() {
    let with = |hosts: &str| {
        let text = format!("node_id = 1\npeers = {{ 1 = '127.0.0.1:7001' }}\nserver.console_hosts = {hosts}");
        Draft::new().toml(&text).and_then(Draft::validate)
    };
    let config = with("['Console.example.com', 'quipu-console']").expect("valid");
    assert_eq!(config.console_hosts(), ["console.example.com", "quipu-console"]);
    for hosts in ["'https://a.example'", "'a.example:443'", "['*.example']"] {
        let refusal = with(hosts).expect_err(hosts).to_string();
        assert!(refusal.contains("without a scheme, a port or a wildcard"), "{refusal}");
    }
}
