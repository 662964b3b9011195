//! The documented example file, written from the table of settings.

use std::fmt::Write as _;

use super::settings::{SETTINGS, Unit};

/// Maximum width of a comment's text in the example file.
const WIDTH: usize = 78;

/// Example file: each key with its meaning, default and range.
pub fn example() -> String {
    let mut text = String::from(
        "# Configuration of a node: `quipu serve --config FILE`.\n\
         #\n\
         # Environment variables override this file, and flags override both. The\n\
         # variable of raft.heartbeat_ms is QUIPU_RAFT_HEARTBEAT_MS. Unknown keys and\n\
         # contradictory values are rejected. Settings are shown with their defaults.\n\
         # Sizes and durations may be strings with a unit, such as \"1.5GiB\" or \"7d\".\n\
         \n\
         # Number of this node, from 1. With \"{hostname}\", the number with which the\n\
         # host's name ends.\n\
         node_id = 1\n\
         \n\
         # Address to listen on. Default: the entry of this node in [peers].\n\
         listen = \"0.0.0.0:7001\"\n\
         \n\
         # Address at which other nodes and clients reach this node. {hostname} stands\n\
         # for the host's name, and {node} for the node's number. Default: the entry of\n\
         # this node in [peers].\n\
         # advertise = \"{hostname}.example.com:7001\"\n\
         \n\
         # HTTP address for /metrics and the probes. Default: no HTTP.\n\
         http = \"127.0.0.1:7101\"\n\
         \n\
         # With TLS, /metrics needs a login. This address serves it in plaintext to\n\
         # anybody. Default: none.\n\
         # metrics = \"127.0.0.1:7201\"\n\
         \n\
         # Data directory. Only one process can use it at a time.\n\
         data_dir = \"/var/lib/quipu\"\n\
         \n\
         # Address through which a new node joins a running cluster. Its name may stand\n\
         # for all nodes. The node then needs no [peers], and creates a cluster only at\n\
         # the command `quipu init`.\n\
         # join = \"10.0.0.2:7001\"\n\
         \n\
         # Name of the cluster, the same on all its nodes. A new node ignores nodes with\n\
         # another name, so that a stale address cannot lead it into another cluster.\n\
         # cluster_name = \"payments\"\n\
         \n\
         # Rack or availability zone of this node. Replicas are spread over the zones.\n\
         # zone = \"eu-west-1a\"\n\
         \n\
         # Addresses of all nodes of the cluster, including this one, for other nodes and\n\
         # for clients.\n\
         [peers]\n\
         1 = \"10.0.0.1:7001\"\n\
         2 = \"10.0.0.2:7001\"\n\
         3 = \"10.0.0.3:7001\"\n",
    );
    let mut current = "";
    for setting in SETTINGS {
        let Some((section, name)) = setting.key.split_once('.') else { continue };
        if section != current {
            let _ = write!(text, "\n[{section}]");
            current = section;
            if section == "archive" {
                text.push_str(
                    "\n# Object store for the records beyond the local retention of logs: s3://, gs://\n\
                     # or az:// with a bucket and a prefix, or a directory that all nodes share. The\n\
                     # same on all nodes. Default: none.\n\
                     # store = \"s3://bucket/quipu\"\n\
                     \n\
                     # File with the keys that encrypt its objects. Default: none.\n\
                     # key_file = \"/etc/quipu/archive.key\"\n",
                );
            }
            if section == "server" {
                text.push_str(
                    "\n# Names under which browsers reach the console through a proxy or a load\n\
                     # balancer. Without TLS up to the node, the console refuses all other names but\n\
                     # localhost and the node's own. Default: none.\n\
                     # console_hosts = [\"console.example.com\"]\n",
                );
            }
            if section == "kafka" {
                text.push_str(
                    "\n# Listeners for Kafka's clients, each as host:port or NAME://host:port. A name\n\
                     # may be a protocol, such as SASL_SSL. Default: none.\n\
                     # listen = [\"INSIDE://0.0.0.0:9092\", \"OUTSIDE://0.0.0.0:19092\"]\n\
                     \n\
                     # Addresses to which their clients connect after the first request. Default:\n\
                     # kafka.listen, with this node's host in [peers] instead of 0.0.0.0 or [::].\n\
                     # advertise = [\"OUTSIDE://quipu-1.example.com:19092\"]\n\
                     \n\
                     # Options of the listener OUTSIDE. docs/operate/listeners.md explains them. By default,\n\
                     # a listener has the node's TLS, and accepts certificates and SASL.\n\
                     # listeners.outside.protocol = \"SSL\"\n\
                     # listeners.outside.certs_dir = \"/etc/quipu/outside\"\n\
                     # listeners.outside.client_ca_file = \"/etc/quipu/clients.crt\"\n\
                     # listeners.outside.principal_mapping_rules = 'RULE:^CN=([^,]+),.*$/$1/L'\n\
                     # listeners.outside.allow_tls12 = true\n\
                     # listeners.outside.anonymous_user = \"guest\"\n",
                );
            }
            if section == "security" {
                text.push_str(
                    "\n# Directory with ca.crt, tls.crt and tls.key. Turns on TLS, users and\n\
                     # permissions. Changed files are used within a second. Default: none.\n\
                     # certs_dir = \"/etc/quipu/certs\"\n",
                );
            }
            if section == "oauth" {
                text.push_str(super::oauth::EXAMPLE);
            }
            if section == "telemetry" {
                text.push_str(
                    "\n# OpenTelemetry collector that receives the spans of traced appends, by OTLP\n\
                     # over gRPC without TLS. Default: none, and no append is traced.\n\
                     # otlp_endpoint = \"127.0.0.1:4317\"\n",
                );
            }
        }
        text.push('\n');
        let range = format!("From {} to {} {}", setting.least, setting.most, setting.unit.name());
        let about = match setting.unit {
            Unit::Switch => setting.about.to_owned(),
            _ => format!("{} {}.", setting.about, range.trim_end()),
        };
        for line in wrap(&about) {
            let _ = writeln!(text, "# {line}");
        }
        let value = match setting.unit {
            Unit::Switch => (setting.default == 1).to_string(),
            _ => digits(setting.default),
        };
        let _ = writeln!(text, "{name} = {value}{}", size(setting.unit, setting.default));
    }
    text
}

/// Formats a number for TOML, with its digits in groups of three.
fn digits(number: u64) -> String {
    let plain = number.to_string();
    let mut grouped = String::new();
    for (position, digit) in plain.chars().enumerate() {
        if position > 0 && (plain.len() - position).is_multiple_of(3) {
            grouped.push('_');
        }
        grouped.push(digit);
    }
    grouped
}

/// Returns a trailing comment with a size in KiB or MiB; empty for other values.
fn size(unit: Unit, value: u64) -> String {
    match unit {
        Unit::Bytes if value >= 1 << 20 => format!(" # {} MiB", value >> 20),
        Unit::Bytes if value >= 1 << 10 => format!(" # {} KiB", value >> 10),
        _ => String::new(),
    }
}

/// Breaks `text` at spaces into lines of at most [`WIDTH`] bytes.
fn wrap(text: &str) -> Vec<String> {
    let mut lines: Vec<String> = Vec::new();
    for word in text.split(' ') {
        match lines.last_mut() {
            Some(line) if line.len() + 1 + word.len() <= WIDTH => *line = format!("{line} {word}"),
            _ => lines.push(word.to_owned()),
        }
    }
    lines
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use super::super::{Draft, Settings};
    use super::example;

    #[test]
    fn example_file_contains_the_defaults() {
        let config = Draft::new().toml(&example()).expect("parses").validate().expect("is valid");
        assert_eq!(config.settings(), &Settings::default());
        assert_eq!(config.node().get(), 1);
        assert_eq!(config.peers().len(), 3);
    }

    #[test]
    fn example_file_in_docs_is_the_generated_one() {
        let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("../docs/quipu.example.toml");
        // After a change of the table, run this test with QUIPU_WRITE_DOCS=1 to write it again.
        if std::env::var_os("QUIPU_WRITE_DOCS").is_some() {
            std::fs::write(&path, example()).expect("writes the example");
        }
        let text = std::fs::read_to_string(&path).expect("docs/quipu.example.toml is there");
        assert!(text == example(), "docs/quipu.example.toml is out of date: run with QUIPU_WRITE_DOCS=1");
    }
}
