//! Files that are written from the table of settings, and compared with it.
//!
//! After a change of the table, run these tests with `QUIPU_WRITE_DOCS=1`.

use std::fmt::Write as _;
use std::path::Path;

use super::{LOG_SETTINGS, LogSetting, LogUnit};

/// Text before the messages in `log_config.proto`.
const PROTO: &str = "\
// Configuration of a log.
//
// Written from the table in `src/log_config/mod.rs`. Do not edit.
syntax = \"proto3\";

package quipu.v1;

// Records that a log removes by itself.
enum CleanupPolicy {
  CLEANUP_POLICY_DELETE = 0;
  CLEANUP_POLICY_COMPACT = 1;
  CLEANUP_POLICY_COMPACT_AND_DELETE = 2;
  CLEANUP_POLICY_KEEP = 3;
}

// Clients that may append to a log.
enum Writers {
  WRITERS_SHARED = 0;
  WRITERS_EXCLUSIVE = 1;
}
";

fn proto() -> String {
    let mut text = PROTO.to_owned();
    text.push_str("\n// A field that is not set has its default.\nmessage LogConfig {\n");
    for setting in LOG_SETTINGS {
        for line in wrapped(&format!("{}.", setting.description()), 95) {
            let _ = writeln!(text, "  // {line}");
        }
        // 0 is a value of its own.
        let presence = if setting.least == 0 { "optional " } else { "" };
        let _ = writeln!(text, "  {presence}{} {} = {};", proto_type(setting), setting.name, setting.number());
    }
    text.push_str(
        "}\n\n// A change of the configuration. What is not set stays, and 0 removes a limit.\nmessage LogAlteration {\n",
    );
    for setting in LOG_SETTINGS.iter().filter(|setting| setting.is_alterable()) {
        let kind = proto_type(setting);
        let number = setting.number_in_alterations();
        let _ = writeln!(text, "  optional {kind} {} = {number};", setting.name);
    }
    text.push_str("}\n");
    text
}

/// Integers of all types have the same encoding.
fn proto_type(setting: &LogSetting) -> &'static str {
    match setting.unit {
        LogUnit::Writers => "Writers",
        LogUnit::Switch => "bool",
        LogUnit::CleanupPolicy => "CleanupPolicy",
        _ if u32::try_from(setting.most).is_ok() => "uint32",
        _ => "uint64",
    }
}

fn wrapped(text: &str, width: usize) -> Vec<String> {
    let mut lines = vec![String::new()];
    for word in text.split(' ') {
        if lines.last().is_some_and(|line| !line.is_empty() && line.len() + 1 + word.len() > width) {
            lines.push(String::new());
        }
        if let Some(line) = lines.last_mut() {
            if !line.is_empty() {
                line.push(' ');
            }
            line.push_str(word);
        }
    }
    lines
}

/// The table of settings in `docs/reference/log-settings.md`.
fn table() -> String {
    let mut text = "| setting | meaning | default |\n|---|---|---|\n".to_owned();
    for setting in LOG_SETTINGS.iter().filter(|setting| setting.has_flag()) {
        let _ = writeln!(
            text,
            "| `--{}` | {}{} | {} |",
            setting.name.replace('_', "-"),
            setting.help,
            setting.range(),
            setting.default_text
        );
    }
    text
}

/// Compares a part of the file, or writes it.
fn check(path: &str, begin: &str, end: &str, expected: &str) {
    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join(path);
    let text = std::fs::read_to_string(&path).unwrap_or_default();
    let from = text.find(begin).map_or(0, |at| at + begin.len());
    let to = if end.is_empty() { text.len() } else { from + text[from..].find(end).expect("the end of the part") };
    if std::env::var_os("QUIPU_WRITE_DOCS").is_some() {
        std::fs::write(&path, [&text[..from], expected, &text[to..]].concat()).expect("writes the file");
    } else {
        assert!(text[from..to] == *expected, "{} is out of date: run with QUIPU_WRITE_DOCS=1", path.display());
    }
}

#[test]
fn messages_of_a_configuration_are_the_generated_ones() {
    check("proto/quipu/v1/log_config.proto", "", "", &proto());
}

#[test]
fn table_of_settings_in_docs_is_the_generated_one() {
    check("../../docs/reference/log-settings.md", "<!-- settings of logs -->\n", "<!-- end -->", &table());
}
