//! Tests of the listeners for Kafka's clients in files, variables and flags.

use super::{Draft, ListenerConfig, SecurityProtocol};

fn node() -> Draft {
    Draft::new().node(1).peers_text("1=127.0.0.1:7001").expect("one peer")
}

fn listeners(draft: Draft) -> Vec<ListenerConfig> {
    draft.validate().expect("is valid").kafka_listeners().to_vec()
}

#[track_caller]
fn check_refused(listen: &str, flag: &str, expected: &str) {
    let draft = node().kafka(listen).set_text(flag);
    let message = draft.and_then(Draft::validate).expect_err("is refused").to_string();
    assert!(message.contains(expected), "{message}");
}

#[test]
fn file_variables_and_flags_describe_the_same_listeners() {
    let file = r#"
        [kafka]
        listen = ["sasl_plaintext://:1", "my_net://b:2"]
        advertise = "MY_NET://c:3"
        [kafka.listeners.my_net]
        allow_tls12 = true
        client_ca_file = "ca.crt"
    "#;
    let variables = [
        ("QUIPU_KAFKA_LISTEN", "SASL_PLAINTEXT://0.0.0.0:1, MY_NET://b:2"),
        ("QUIPU_KAFKA_ADVERTISE", "my_net://c:3"),
        ("QUIPU_KAFKA_LISTENERS_MY_NET_ALLOW_TLS12", "true"),
        ("QUIPU_KAFKA_LISTENERS_MY_NET_CLIENT_CA_FILE", "ca.crt"),
        ("QUIPU_KAFKA_LISTENERS_MY_NET_PRINCIPAL_MAPPING_RULES", "DEFAULT"),
    ];
    let of_file = node().toml(file).expect("parses");
    let of_variables = node().environment(variables.map(|(name, value)| (name.into(), value.into()))).expect("parses");
    let parsed = listeners(of_file.clone());
    assert_eq!(parsed, listeners(of_variables));
    assert_eq!(parsed[0].protocol, Some(SecurityProtocol::SaslPlaintext));
    assert_eq!((parsed[1].protocol, parsed[1].advertise.as_deref()), (None, Some("c:3")));
    assert!(parsed[1].allows_tls12);

    let overridden = of_file.set_text("kafka.listeners.MY_NET.allow_tls12=false").expect("an option");
    let entry = overridden.entries().into_iter().find(|entry| entry.key == "kafka.listeners.my_net.allow_tls12");
    assert_eq!(entry.and_then(|entry| entry.value).as_deref(), Some("false"));
    assert!(!listeners(overridden)[1].allows_tls12);
}

#[test]
fn listeners_need_distinct_names_and_addresses() {
    check_refused("a:1", "kafka.listen=a:1,a:2", "another name for each listener");
    check_refused("a:1", "kafka.listen=A://a:1,B://a:1", "an address of its own");
    check_refused("a:1", "kafka.listen=A-B://a:1", "letters, digits and underscores");
    check_refused("A://a:1", "kafka.advertise=b:1", "no listener has that name");
    check_refused("A://a:1", "kafka.listeners.b.protocol=SSL", "no listener has that name");
    check_refused("A://a:1", "kafka.listeners.a.protocoll=SSL", "did you mean \"protocol\"");
    let exposed = node().kafka("A://127.0.0.1:1,B://0.0.0.0:2").validate().expect("is valid").check_exposure();
    exposed.expect_err("the second listener is not on loopback");
}

#[test]
fn listener_is_checked_against_the_certificates_before_a_start() {
    let check = |draft: Draft| crate::check_listener_security(&draft.validate().expect("is valid"));
    let secured = || node().certs_directory("certs");
    for listen in ["SSL://a:1", "SASL_SSL://a:1", "SASL_PLAINTEXT://a:1"] {
        check(node().kafka(listen)).expect_err("it needs certificates");
        check(secured().kafka(listen)).expect("it has certificates");
    }
    check(node().kafka("PLAINTEXT://a:1")).expect("the node has no users");
    check(secured().kafka("PLAINTEXT://a:1")).expect_err("it names no user");
}

#[test]
fn options_that_would_not_hold_are_refused() {
    check_refused("SSL://a:1", "kafka.listeners.ssl.protocol=PLAINTEXT", "after which the listener is named");
    check_refused("SSL://a:1", "kafka.listeners.ssl.anonymous_user=admin", "other than admin");
    check_refused("a:1", "kafka.listeners.default.anonymous_user=guest", "need the protocol SSL or PLAINTEXT");
    check_refused("SASL_SSL://a:1", "kafka.listeners.sasl_ssl.client_ca_file=ca.crt", "asks for no certificate");
    check_refused("PLAINTEXT://a:1", "kafka.listeners.plaintext.certs_dir=certs", "has no TLS");
    check_refused("a:1", "kafka.listeners.default.principal_mapping_rules=RULE:a", "expected DEFAULT or RULE");
}
