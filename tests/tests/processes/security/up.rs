//! `quipu up --secure`, and the first commands of a user after it.

use std::collections::BTreeMap;
use std::fs;

use quipu_tests::{Cluster, Command, Finished, Secrets, certificate_in, eventually, within};
use rustix::process::{Pid, Signal, kill_process};
use serde_json::Value;
use tokio::io::{AsyncBufReadExt as _, BufReader, Lines};
use tokio::process::{Child, ChildStdout};

#[tokio::test(flavor = "multi_thread")]
async fn up_secure_prints_two_exports_with_which_all_commands_work() {
    let (scratch, secrets) = (Cluster::of(3).prepare(), Secrets::default());
    let up = Up::run(&scratch, &secrets).await;
    assert_eq!(up.exports["QUIPU_CERTS"], path(&scratch, "certs/admin"));
    scratch.quipu(["status"]).run().await.complains_of("requires TLS");
    up.succeeds(up.admin(["status"])).await;
    up.succeeds(up.admin(["log", "create", "orders"])).await;
    let secret = up.admin(["user", "create", "billing"]).succeeds().await.text().trim_end().to_owned();
    secrets.mark_login("the secret", "billing", &secret);

    up.succeeds(up.admin(["access", "grant", "billing", "append,read", "orders"])).await;
    up.succeeds(up.admin(["access", "check", "billing", "read", "orders"])).await;
    let listed = up.succeeds(up.admin(["access", "list", "billing"])).await;
    assert!(["append", "read", "orders"].iter().all(|part| listed.text().contains(*part)), "{listed}");

    // The profile replaces all variables. Its name and secret replace the certificate in its directory.
    let (file, config) = (path(&scratch, "billing.secret"), path(&scratch, "config"));
    fs::write(&file, format!("{secret}\n")).expect("the file can be written");
    let billing = |arguments: &[&str]| Command::new(arguments).variable("XDG_CONFIG_HOME", &config);
    let (bootstrap, certs) = (up.exports["QUIPU_BOOTSTRAP"].as_str(), up.exports["QUIPU_CERTS"].as_str());
    let flags = ["--bootstrap", bootstrap, "--certs", certs, "--user", "billing", "--secret-file", file.as_str()];
    up.succeeds(billing(&[["profile", "save", "work"].as_slice(), flags.as_slice()].concat())).await;
    up.succeeds(billing(&["append", "orders", "--profile", "work"]).input("one\n")).await;
    up.succeeds(billing(&["profile", "use", "work"])).await;
    up.succeeds(billing(&["read", "orders"])).await.prints("one\n");

    // A secret in a pipe can be read only once, though a benchmark also asks for the status.
    let bench = billing(&["bench", "read", "--log", "orders", "--user", "billing", "--secret-file", "/dev/stdin"]);
    up.succeeds(bench.input(&secret)).await.shows("1 record");

    up.succeeds(up.admin(["access", "revoke", "billing", "read", "orders"])).await;
    assert_ne!(up.admin(["access", "check", "billing", "read", "orders"]).run().await.code(), Some(0));
    let denied = eventually("the revocation has arrived", async || {
        let read = billing(&["read", "orders"]).run().await;
        if read.code() == Some(0) { Err(read.to_string()) } else { Ok(read) }
    })
    .await;
    secrets.keep_outputs(&denied.complains_of("user billing lacks the permission read on \"orders\""));

    up.audits(["admin", "CreateUser", "billing", "ok"]).await;
    up.audits(["billing", "Read", "orders", "denied"]).await;
    up.stop().await;
    secrets.mark_keys(scratch.directory());
    let leaks = secrets.search(scratch.directory());
    assert!(leaks.is_empty(), "{leaks:#?}");
}

#[tokio::test(flavor = "multi_thread")]
async fn up_secure_reuses_its_certificates() {
    let (scratch, secrets) = (Cluster::of(3).prepare(), Secrets::default());
    let certificates = || {
        ["node-1", "node-2", "node-3", "admin"].map(|name| certificate_in(&path(&scratch, &format!("certs/{name}"))))
    };
    let up = Up::run(&scratch, &secrets).await;
    up.succeeds(up.admin(["log", "create", "orders"])).await;
    up.succeeds(up.admin(["append", "orders"]).input("one\n")).await;
    let (exports, before) = (up.exports.clone(), certificates());
    up.stop().await;

    let again = Up::run(&scratch, &secrets).await;
    assert_eq!(again.exports, exports);
    assert_eq!(certificates(), before);
    again.succeeds(again.admin(["read", "orders"])).await.prints("one\n");
    again.stop().await;
}

/// A running `quipu up --secure`.
struct Up<'a> {
    child: Child,
    lines: Lines<BufReader<ChildStdout>>,
    exports: BTreeMap<String, String>,
    secrets: &'a Secrets,
}

impl<'a> Up<'a> {
    /// Runs it with the directory and the ports of `scratch`, and waits for three nodes and two exports.
    async fn run(scratch: &Cluster, secrets: &'a Secrets) -> Self {
        let directory = scratch.directory().to_str().expect("a path in UTF-8");
        let (port, setting) = (scratch.ports().first().to_string(), "journal.segment_bytes=4194304");
        let command = Command::new(["up", "--secure", "--data-dir", directory, "--base-port", &port, "--set", setting]);
        let mut child = command.spawn();
        let mut lines = BufReader::new(child.stdout.take().expect("a pipe")).lines();
        let (mut nodes, mut exports) = (0, BTreeMap::new());
        while nodes < 3 || exports.len() < 2 {
            let Some(line) = within(lines.next_line()).await.expect("a pipe") else {
                panic!("it has ended: {:?}", within(child.wait_with_output()).await);
            };
            secrets.keep("standard output of `quipu up`", &line);
            nodes += u32::from(line.starts_with("node "));
            if let Some((name, value)) = line.strip_prefix("export ").and_then(|rest| rest.split_once('=')) {
                exports.insert(name.to_owned(), value.trim_matches(['\'', '"']).to_owned());
            }
        }
        Self { child, lines, exports, secrets }
    }

    /// A command with the exported variables.
    fn admin<const N: usize>(&self, arguments: [&str; N]) -> Command {
        self.exports.iter().fold(Command::new(arguments), |command, (name, value)| command.variable(name, value))
    }

    async fn succeeds(&self, command: Command) -> Finished {
        let finished = command.succeeds().await;
        self.secrets.keep_outputs(&finished);
        finished
    }

    /// Waits until `quipu read _audit` prints this record.
    async fn audits(&self, [user, call, target, result]: [&str; 4]) {
        let is_wanted = |record: &Value| {
            let text = |field: &str| record[field].as_str().unwrap_or_default().to_owned();
            [text("user"), text("target"), text("result")] == [user, target, result]
                && text("call").ends_with(call)
                && text("from").starts_with("127.0.0.1:")
        };
        let read = eventually(&format!("the audit log has {call} by {user}"), async || {
            let read = self.admin(["read", "_audit"]).run().await;
            let found = read.text().lines().any(|line| is_wanted(&serde_json::from_str(line).expect("JSON")));
            if found { Ok(read) } else { Err(read.to_string()) }
        })
        .await;
        self.secrets.keep_outputs(&read);
    }

    async fn stop(mut self) {
        let pid = self.child.id().and_then(|pid| Pid::from_raw(pid.cast_signed())).expect("it runs");
        kill_process(pid, Signal::TERM).expect("it can be signalled");
        while let Some(line) = within(self.lines.next_line()).await.expect("a pipe") {
            self.secrets.keep("standard output of `quipu up`", line);
        }
        let ended = within(self.child.wait_with_output()).await.expect("a child can be awaited");
        assert_eq!(ended.status.code(), Some(0), "{ended:?}");
        self.secrets.keep("standard error of `quipu up`", ended.stderr);
    }
}

fn path(scratch: &Cluster, name: &str) -> String {
    scratch.directory().join(name).to_str().expect("a path in UTF-8").to_owned()
}
