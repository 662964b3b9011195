//! Behaviour of `quipu` that needs no cluster: arguments, help and configuration.
//!
//! Cargo builds a package's binaries for its integration tests. Because of this one, `cargo test
//! --workspace` also builds the `quipu` that the tests over real processes run.
#![forbid(unsafe_code)]

use std::io::{BufRead as _, BufReader};
use std::process::{Command, Output, Stdio};

fn quipu(arguments: &[&str]) -> Output {
    quipu_with(&[], arguments)
}

/// Runs `quipu` with these variables, and without other variables named QUIPU_… or profiles.
fn quipu_with(variables: &[(&str, &str)], arguments: &[&str]) -> Output {
    command(variables, arguments).output().expect("the binary runs")
}

fn command(variables: &[(&str, &str)], arguments: &[&str]) -> Command {
    let mut command = Command::new(env!("CARGO_BIN_EXE_quipu"));
    let ours = std::env::vars_os().map(|(name, _)| name).filter(|name| name.to_string_lossy().starts_with("QUIPU_"));
    for name in ours {
        command.env_remove(name);
    }
    command.env("XDG_CONFIG_HOME", concat!(env!("CARGO_TARGET_TMPDIR"), "/no-profiles"));
    command.args(arguments).envs(variables.iter().copied());
    command
}

fn text(bytes: &[u8]) -> String {
    String::from_utf8_lossy(bytes).into_owned()
}

#[test]
fn help_describes_every_command() {
    let help = quipu(&["--help"]);
    assert!(help.status.success(), "{help:?}");
    let text = String::from_utf8(help.stdout).expect("text");
    for command in [
        "serve",
        "up",
        "init",
        "recover",
        "state",
        "config",
        "log",
        "topic",
        "tier",
        "append",
        "read",
        "tail",
        "queue",
        "status",
        "top",
        "log-level",
        "user",
        "access",
        "profile",
        "bench",
        "demo",
        "upgrade",
        "completions",
        "man",
    ] {
        let line = text.lines().find(|line| line.split_whitespace().next() == Some(command));
        let words = line.unwrap_or_else(|| panic!("{command} is missing:\n{text}")).split_whitespace().count();
        assert!(words > 2, "{command} is not explained:\n{text}");

        let help = quipu(&[command, "--help"]);
        assert!(help.status.success() && !help.stdout.is_empty(), "{command}: {help:?}");
    }
}

#[test]
fn help_lists_connection_options_only_for_commands_that_connect() {
    let help = |arguments: &[&str]| String::from_utf8(quipu(arguments).stdout).expect("text");
    for command in [
        &["serve"][..],
        &["up"],
        &["recover"],
        &["demo"],
        &["completions"],
        &["man"],
        &["config"],
        &["config", "check"],
        &["config", "show"],
        &["profile", "list"],
        &["bench", "disk"],
        &["certs", "init"],
    ] {
        let text = help(&[command, &["--help"]].concat());
        assert!(!text.contains("--bootstrap") && !text.contains("--timeout"), "{text}");
        assert!(!text.contains("TLS, login and profile:"), "{text}");
    }
    for command in [&["append"][..], &["log", "describe"], &["bench", "append"], &["status"], &["top"]] {
        let text = help(&[command, &["--help"]].concat());
        assert!(text.contains("--bootstrap") && text.contains("--timeout"), "{text}");
        let (_, login) = text.split_once("TLS, login and profile:").expect("a heading");
        assert!(["--certs", "--user", "--secret-file", "--profile"].iter().all(|flag| login.contains(flag)), "{text}");
    }
    assert!(help(&["serve", "--help"]).contains("--certs <DIRECTORY>"), "a node has a flag of that name");
}

#[test]
fn build_says_whether_it_is_optimized_and_what_it_lacks() {
    let is_quick = std::path::Path::new(env!("CARGO_BIN_EXE_quipu")).ends_with("debug/quipu");
    let version = text(&quipu(&["--version"]).stdout);
    let levels = format!(", {}", quipu_sdk::SupportedLevels::RELEASED);
    assert!(version.contains("commit") && version.contains(&levels), "{version}");
    assert_eq!(version.contains("not optimized"), is_quick, "{version}");
    assert_eq!(version.contains("without RocksDB"), !cfg!(feature = "rocksdb"), "{version}");
    assert_eq!(version.contains("without cloud stores"), !cfg!(feature = "cloud"), "{version}");
    // Both commands warn before they fail: one has no cluster, and the other no directory.
    let node = ["serve", "--node-id", "1", "--peers", "1=127.0.0.1:1", "--data-dir", "/dev/null/data"];
    for command in [&["bench", "append"][..], &node] {
        let failed = quipu(command);
        let output = text(&failed.stdout) + &text(&failed.stderr);
        assert_eq!(output.contains("this build is not optimized"), is_quick, "{failed:?}");
    }
}

#[test]
fn variables_of_a_client_do_not_configure_a_node() {
    let variables = [("QUIPU_CERTS", "/of-a-client"), ("QUIPU_USER", "ann"), ("QUIPU_SECRET", "quipu_secret_marked")];
    let shown = quipu_with(&variables, &["config", "show"]);
    assert!(shown.status.success() && shown.stderr.is_empty(), "{shown:?}");
    assert!(!text(&shown.stdout).contains("/of-a-client"), "{shown:?}");
    let shown = quipu_with(&variables, &["config", "show", "--certs", "/of-a-node"]);
    assert!(text(&shown.stdout).contains("/of-a-node"), "{shown:?}");
}

#[test]
fn default_profile_names_the_cluster_until_it_is_cleared() {
    let directory = format!("{}/profiles-{}", env!("CARGO_TARGET_TMPDIR"), std::process::id());
    let check = |arguments: &[&str], code: i32, part: &str| {
        let done = quipu_with(&[("XDG_CONFIG_HOME", directory.as_str())], arguments);
        assert_eq!(done.status.code(), Some(code), "{arguments:?}: {done:?}");
        assert!((text(&done.stdout) + &text(&done.stderr)).contains(part), "{arguments:?}: {done:?}");
    };
    // The error about an invalid address shows its origin, without a wait for a cluster.
    check(&["profile", "save", "local", "--bootstrap", "saved:1/"], 0, "saved profile local");
    check(&["status"], 2, "no cluster is given");
    check(&["status", "--profile", "local"], 2, "saved:1/");
    check(&["status", "--profile", "other"], 1, "there is no profile");
    check(&["profile", "use", "local"], 0, "local is the default");
    check(&["profile", "list", "--json"], 0, r#"{"name":"local","default":true,"bootstrap":["saved:1/"]"#);
    check(&["access", "list", "ann"], 2, "saved:1/");
    check(&["status", "--bootstrap", "flag:1/"], 2, "flag:1/");
    check(&["status", "--profile", "none"], 2, "no cluster is given");
    check(&["profile", "use", "--none"], 0, "no profile is the default");
    check(&["status"], 2, "no cluster is given");
    std::fs::remove_dir_all(&directory).expect("is removed");
}

#[test]
fn wrong_usage_exits_with_2_and_prints_nothing() {
    let uses: [&[&str]; 10] = [
        &[],
        &["fly"],
        &["append"],
        &["append", "x", "--compression", "snappy"],
        &["append", "x", "--batch-records", "0"],
        &["read", "x", "--from", "middle"],
        &["read", "x", "--from", "-1"],
        &["read", "x", "--from", "0", "--format", "xml"],
        &["log", "create", "x", "--replicas", "many"],
        // Data loss has to be confirmed.
        &["recover", "--node-id", "1"],
    ];
    for arguments in uses {
        let refused = quipu(arguments);
        assert_eq!(refused.status.code(), Some(2), "{arguments:?}: {refused:?}");
        assert!(refused.stdout.is_empty() && !refused.stderr.is_empty(), "{arguments:?}: {refused:?}");
    }
}

#[test]
fn client_command_without_a_cluster_explains_how_to_name_one() {
    let refused = quipu(&["status"]);
    assert_eq!(refused.status.code(), Some(2), "{refused:?}");
    let complaint = String::from_utf8_lossy(&refused.stderr).into_owned();
    assert!(complaint.contains("--bootstrap") && complaint.contains("QUIPU_BOOTSTRAP"), "{complaint}");
}

#[test]
fn top_without_a_terminal_explains_the_alternative() {
    let refused = quipu(&["top", "--bootstrap", "127.0.0.1:1"]);
    assert_eq!(refused.status.code(), Some(2), "{refused:?}");
    assert!(text(&refused.stderr).contains("--once") && refused.stdout.is_empty(), "{refused:?}");
    let nobody = quipu(&["top", "--once", "--bootstrap", "127.0.0.1:1", "--timeout", "1"]);
    assert_eq!(nobody.status.code(), Some(4), "{nobody:?}");
}

#[test]
fn output_has_no_colours_without_a_terminal() {
    for arguments in [&["--help"][..], &["fly"]] {
        let output = quipu(arguments);
        assert!(!output.stdout.contains(&0x1b) && !output.stderr.contains(&0x1b), "{arguments:?}: {output:?}");
    }
}

#[test]
fn config_show_prints_each_value_with_its_origin() {
    let example = concat!(env!("CARGO_MANIFEST_DIR"), "/../../docs/quipu.example.toml");
    let variables = [("QUIPU_RAFT_HEARTBEAT_MS", "60"), ("QUIPU_CONFIG", example)];
    let flags = ["config", "show", "--node-id", "2", "--set", "server.metrics_logs=7", "--insecure"];
    let shown = quipu_with(&variables, &flags);
    assert!(shown.status.success(), "{shown:?}");
    let table = text(&shown.stdout);
    let row = |key: &str| {
        let row = table.lines().map(|line| line.split_whitespace().collect::<Vec<_>>()).find(|row| row[0] == key);
        row.unwrap_or_else(|| panic!("{key} is missing:\n{table}"))
    };
    assert_eq!(row("node_id"), ["node_id", "2", "flag"]);
    assert_eq!(row("raft.heartbeat_ms"), ["raft.heartbeat_ms", "60", "QUIPU_RAFT_HEARTBEAT_MS"]);
    assert_eq!(row("server.metrics_logs"), ["server.metrics_logs", "7", "flag"]);
    assert_eq!(row("log.check_records"), ["log.check_records", "true", example]);

    let json = quipu_with(&[("QUIPU_LISTEN", "a:1")], &["config", "show", "--json"]);
    let json: serde_json::Value = serde_json::from_slice(&json.stdout).expect("JSON");
    let entry =
        |key: &str| json.as_array().and_then(|all| all.iter().find(|entry| entry["key"] == key)).expect("there");
    assert_eq!(entry("listen")["from"], serde_json::json!({"environment": "QUIPU_LISTEN"}));
    assert_eq!(entry("listen")["value"], "a:1");
    assert_eq!(entry("node_id"), &serde_json::json!({"key": "node_id", "value": null, "from": "default"}));
}

#[test]
fn config_show_and_serve_report_an_unknown_variable_and_continue() {
    // Kubernetes sets the second variable for a service named quipu.
    let variables = [("QUIPU_DATADIR", "/data"), ("QUIPU_PORT", "tcp://10.96.0.17:7001")];
    let warning = "unknown variable QUIPU_DATADIR is ignored; did you mean QUIPU_DATA_DIR?";
    let shown = quipu_with(&variables, &["config", "show"]);
    assert!(shown.status.success(), "{shown:?}");
    assert_eq!(text(&shown.stderr), format!("quipu: {warning}\n"));

    let served = quipu_with(&variables, &["serve", "--log", "warn"]);
    assert_eq!(served.status.code(), Some(1), "{served:?}");
    let log = text(&served.stdout) + &text(&served.stderr);
    assert!(log.contains(warning) && !log.contains("QUIPU_PORT"), "{log}");
    assert!(log.contains("node_id is missing"), "the error names the missing setting: {log}");
}

#[test]
fn config_commands_report_a_node_that_would_be_exposed() {
    let example = concat!(env!("CARGO_MANIFEST_DIR"), "/../../docs/quipu.example.toml");
    let complaint = "0.0.0.0:7001 is reachable from other machines";
    let checked = quipu(&["config", "check", example]);
    assert!(checked.status.success() && text(&checked.stderr).contains(complaint), "{checked:?}");
    // The certificates of a client are not those of a node.
    let shown = quipu_with(&[("QUIPU_CERTS", "admin")], &["config", "show", "--config", example]);
    assert!(shown.status.code() == Some(1) && text(&shown.stderr).contains(complaint), "{shown:?}");
    let secured = quipu(&["config", "show", "--config", example, "--certs", "node-1"]);
    assert!(secured.status.success(), "{secured:?}");
}

#[test]
fn up_refuses_a_secured_directory_without_secure() {
    let directory = std::env::temp_dir().join(format!("quipu-up-secured-{}", std::process::id()));
    std::fs::create_dir_all(directory.join("certs")).expect("a directory");
    // The invalid setting ends any node that starts nevertheless.
    let refused = quipu(&["up", "--set", "no=1", "--data-dir", directory.to_str().expect("a path in UTF-8")]);
    assert!(refused.status.code() == Some(1) && text(&refused.stderr).contains("pass --secure"), "{refused:?}");
    std::fs::remove_dir_all(&directory).expect("is removed");
}

#[test]
fn config_check_reports_for_each_file_if_it_is_valid() {
    let directory = std::env::temp_dir().join(format!("quipu-config-check-{}", std::process::id()));
    std::fs::create_dir_all(&directory).expect("a directory");
    let file = |name: &str, content: &str| {
        let path = directory.join(name);
        std::fs::write(&path, content).expect("is written");
        path.to_str().expect("a path in UTF-8").to_owned()
    };
    let whole = concat!(env!("CARGO_MANIFEST_DIR"), "/../../docs/quipu.example.toml");
    let part = file("part.toml", "[raft]\nheartbeat_ms = 100\n");
    let wrong = file("wrong.toml", "[raft]\nheartbeat_ms = 400\n");

    // Environment variables have no effect.
    let good = quipu_with(&[("QUIPU_WHATEVER", "1")], &["config", "check", whole, &part]);
    assert!(good.status.success(), "{good:?}");
    // The example listens on a network, and names no certificates.
    let verdicts =
        format!("{whole}: valid only with further settings\n{part}: valid; not set: node_id, peers, data_dir\n");
    assert_eq!(text(&good.stdout), verdicts);

    let needy = file("needy.toml", "[raft]\nrejoin_after_removal = 1\n[oauth]\nissuer = 'https://example.com'\n");
    let incomplete = quipu(&["config", "check", &needy]);
    assert!(text(&incomplete.stdout).contains("peers, join, oauth.audience, data_dir"), "{incomplete:?}");

    let in_a_cloud = quipu(&["config", "check", &file("cloud.toml", "[archive]\nstore = 's3://bucket'\n")]);
    assert!(in_a_cloud.status.success(), "{in_a_cloud:?}");
    assert_eq!(text(&in_a_cloud.stderr).contains("no cloud clients"), !cfg!(feature = "cloud"), "{in_a_cloud:?}");

    let bad = quipu(&["config", "check", &wrong, &part]);
    assert_eq!(bad.status.code(), Some(1), "{bad:?}");
    let complaint = text(&bad.stderr);
    assert!(complaint.contains(&wrong) && complaint.contains("raft.election_timeout_min_ms = 500"), "{complaint}");
    assert!(text(&bad.stdout).contains("part.toml: valid"), "the other file is checked, too: {bad:?}");
    std::fs::remove_dir_all(&directory).expect("is removed");
}

#[test]
fn config_commands_refuse_the_addresses_that_a_node_refuses_and_repeat_no_secret() {
    for setting in [
        "oauth.jwks=https://ann:secret@example.com/keys",
        "oauth.jwks=https://ann:a/secret@example.com/keys",
        "oauth.jwks=http://example.com/keys?key=secret",
        "oauth.issuer=https://ann:secret@example.com",
        "archive.store=s3://ann:secret@bucket/prefix",
        "archive.store=ftp://bucket/prefix",
    ] {
        let shown = quipu(&["config", "show", "--set", setting]);
        assert_eq!(shown.status.code(), Some(1), "{setting}: {shown:?}");
        assert!(!text(&shown.stderr).contains("secret"), "{shown:?}");
    }
    let shown = quipu(&["config", "show", "--set", "oauth.jwks=https://example.com/keys?key=secret"]);
    assert!(text(&shown.stdout).contains("https://example.com/keys?…"), "{shown:?}");
}

#[test]
fn completions_exist_for_each_shell_and_contain_the_commands() {
    for (shell, mark) in [("bash", "complete -F"), ("zsh", "#compdef quipu"), ("fish", "complete -c quipu")] {
        let printed = quipu(&["completions", shell]);
        assert!(printed.status.success() && printed.stderr.is_empty(), "{shell}: {printed:?}");
        let script = text(&printed.stdout);
        for known in [mark, "describe", "node-id", "bootstrap"] {
            assert!(script.contains(known), "{shell}: {known} is missing:\n{script}");
        }
    }
    assert_eq!(quipu(&["completions", "abacus"]).status.code(), Some(2));
}

#[test]
fn the_manual_has_a_page_for_every_command() {
    let page = quipu(&["man", "log", "create"]);
    assert!(page.status.success() && page.stderr.is_empty(), "{page:?}");
    let roff = text(&page.stdout);
    for known in [".TH quipu-log-create 1", "replicas", "bootstrap"] {
        assert!(roff.contains(known), "{known} is missing:\n{roff}");
    }
    assert!(text(&quipu(&["man"]).stdout).contains(".TH quipu 1"));
    assert_eq!(quipu(&["man", "fly"]).status.code(), Some(2));

    let directory = std::env::temp_dir().join(format!("quipu-man-{}", std::process::id()));
    let written = quipu(&["man", "--dir", directory.to_str().expect("a path in UTF-8")]);
    assert!(written.status.success(), "{written:?}");
    for name in ["quipu.1", "quipu-serve.1", "quipu-log-create.1", "quipu-config-show.1"] {
        assert!(directory.join(name).is_file(), "{name} is missing");
    }
    std::fs::remove_dir_all(&directory).expect("is removed");
}

#[test]
fn cluster_that_cannot_be_reached_is_explained_in_one_plain_line() {
    let status = |address: &str| quipu(&["status", "--bootstrap", address, "--timeout", "1"]);
    // Nothing listens on port 1.
    let refused = status("127.0.0.1:1");
    assert_eq!(refused.status.code(), Some(4), "{refused:?}");
    let error = text(&refused.stderr);
    assert!(error.contains("127.0.0.1:1 could not be reached: Connection refused"), "{error}");
    assert!(!error.contains("metadata") && error.lines().count() == 1, "{error}");
    // A part of a host name has at most 63 characters, so that no name server is asked.
    let unknown = status(&format!("{}.example:7001", "x".repeat(64)));
    assert_eq!(unknown.status.code(), Some(4), "{unknown:?}");
    assert!(text(&unknown.stderr).contains("cannot resolve the name in "), "{unknown:?}");
    let slash = status("127.0.0.1:1/");
    assert_eq!(slash.status.code(), Some(2), "{slash:?}");
    assert!(text(&slash.stderr).contains("\"127.0.0.1:1/\": expected host:port"), "{slash:?}");
}

#[test]
fn command_reports_the_addresses_it_tries_before_it_gives_up() {
    #[expect(clippy::disallowed_methods, reason = "a port that accepts connections and never answers")]
    let listener = std::net::TcpListener::bind("127.0.0.1:0").expect("a free port");
    let silent = listener.local_addr().expect("an address").to_string();
    // Nothing listens on port 1.
    let closed = "127.0.0.1:1";
    let cases: [(&str, &[&str]); 3] =
        [(closed, &["status"]), (silent.as_str(), &["status"]), (closed, &["tail", "orders", "--timeout", "1"])];
    for (address, arguments) in cases {
        let mut quipu = command(&[], &[arguments, &["--bootstrap", address][..]].concat());
        let mut child = quipu.stdout(Stdio::null()).stderr(Stdio::piped()).spawn().expect("the binary runs");
        let mut line = String::new();
        let stderr = child.stderr.take().expect("a pipe");
        BufReader::new(stderr).read_line(&mut line).expect("text");
        child.kill().and_then(|()| child.wait()).expect("it ends");
        assert!(line.starts_with(&format!("quipu: still trying {address}: ")), "{line}");
    }
}
