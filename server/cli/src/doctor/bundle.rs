//! `quipu doctor --bundle`: one archive with the facts that a bug report needs.
//!
//! A bundle is sent to strangers. So it is built only from descriptions, never from records, cursors' metadata or files,
//! and each of its values is named here or in the JSON output of a command. A part that cannot be fetched is left out,
//! and the README names it.

use std::collections::BTreeSet;
use std::fs::{self, File};
use std::io::{self, ErrorKind};
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::Path;
use std::time::Duration;

use flate2::Compression;
use flate2::write::GzEncoder;
use futures_util::future::join_all;
use quipu_admin::doctor::{Finding, Site, Survey, findings};
use quipu_admin::escape::escaped;
use quipu_admin::failure::Failure;
use quipu_admin::utc;
use quipu_protocol::urls::text_without_secrets;
use quipu_sdk::{Client, ClusterStatus, Environment, InspectedNode, LogName, LogQuery, NodeStatus, Timestamp};
use serde_json::{Value, json};

/// Directory in the archive that has all its files.
const DIRECTORY: &str = "quipu-bundle";

/// Maximum number of logs that a bundle describes.
const MAX_LOGS: u32 = 50;

/// Maximum number of names that one request may ask for.
const MAX_NAMES: usize = 1_000;

const CONTENTS: &str = "\
It has these files, as far as the cluster has answered:

  findings.json    all findings of the doctor
  status.json      the status of the cluster, with the version, the disk and the problems of each node
  placement.json   the zones and phases of the nodes, and the moves of replicas
  nodes/N.json     for each node: its changed settings, its counters, its work in the last hour, and the backups
  logs.json        the logs that have a problem, with their settings and replicas

It has the NAMES of logs, topics, cursors, groups, transactional ids, users, zones and hosts, and the addresses of
nodes and object stores. Read it before you pass it on, if these are confidential.

It has NO records, checkpoints or metadata of cursors, and NO secrets, tokens, keys or certificates. Logins and
queries are removed from URLs. It does not have the messages that the nodes have logged: add those yourself.
";

/// The parts of a bundle, before it is written.
pub(super) struct Bundle<'a> {
    client: &'a Client,
    environment: &'a Environment,
    /// Longest wait for one part.
    timeout: Duration,
    /// Name and content of each file.
    files: Vec<(String, Value)>,
    /// A line for each part that could not be fetched, with the reason.
    missing: Vec<String>,
}

impl<'a> Bundle<'a> {
    pub(super) const fn new(client: &'a Client, environment: &'a Environment, timeout: Duration) -> Self {
        Self { client, environment, timeout, files: Vec::new(), missing: Vec::new() }
    }

    /// Adds the facts of `survey`, and fetches the others.
    pub(super) async fn collect(&mut self, survey: &Survey) {
        // The operator's own commands may contain a password.
        let site = Site {
            restart_command: "RESTART {node}".to_owned(),
            renew_command: "RENEW {node}".to_owned(),
            node_dir: None,
        };
        let findings = findings(survey, &site);
        self.add("findings.json", Ok(json!({ "findings": findings })));
        self.add("status.json", Ok(crate::status::to_json(&survey.status)));
        for node in &survey.status.nodes {
            let name = format!("nodes/{}.json", node.id);
            let inspected = survey.nodes.get(&node.id);
            let content = inspected.map(|inspected| node_to_json(node, inspected));
            self.add(&name, content.ok_or_else(|| "the node is down, or has refused the request".to_owned()));
        }

        let placement = self.client.placement();
        let suspects = suspects(&survey.status, &findings);
        let (placement, logs) = tokio::join!(self.fetch(placement.describe(None)), self.describe(suspects));
        self.add("placement.json", placement.map(|placement| crate::node::placement_to_json(&placement)));
        match logs {
            Ok(logs) => self.add_logs(logs),
            Err(reason) => self.add("logs.json", Err(reason)),
        }
    }

    /// Notes that the bundle has nothing about the cluster, because of `failure`.
    pub(super) fn lacks_cluster(&mut self, failure: &Failure) {
        self.missing.push(format!("everything about the cluster: {}", failure.message().unwrap_or_default()));
    }

    /// Writes the archive as a new file that only its owner can read. `version` is that of this program.
    pub(super) fn write(self, path: &Path, version: &str) -> Result<(), Failure> {
        let failed = |error: io::Error| Failure::system(format_args!("write {}", path.display()), &error);
        let file = match File::options().write(true).create_new(true).mode(0o600).open(path) {
            Ok(file) => file,
            Err(error) if error.kind() == ErrorKind::AlreadyExists => {
                let reason = format!("{} exists, and a bundle never overwrites a file: name another", path.display());
                return Err(Failure::Usage(reason));
            }
            Err(error) => return Err(failed(error)),
        };
        if let Err(error) = self.write_archive(file, version) {
            // The error of the write is the one to report.
            let _ = fs::remove_file(path);
            return Err(failed(error));
        }
        Ok(())
    }

    /// Returns true if every part was fetched.
    pub(super) const fn is_complete(&self) -> bool {
        self.missing.is_empty()
    }

    fn add(&mut self, name: &str, content: Result<Value, String>) {
        match content {
            Ok(content) => self.files.push((name.to_owned(), content)),
            Err(reason) => self.missing.push(format!("{name}: {reason}")),
        }
    }

    fn add_logs(&mut self, logs: Described) {
        if logs.total > logs.descriptions.len() as u64 {
            self.missing.push(format!("logs.json has only the first {MAX_LOGS} of {} logs", logs.total));
        }
        let mut described = Vec::new();
        for (name, description) in logs.descriptions {
            match description {
                Ok(description) => described.push(description),
                Err(reason) => self.missing.push(format!("the log {name} in logs.json: {reason}")),
            }
        }
        self.add("logs.json", Ok(json!({ "logs": described })));
    }

    /// Describes those of the `names` that are logs.
    async fn describe(&self, names: Vec<LogName>) -> Result<Described, String> {
        // A query without names would select all logs.
        if names.is_empty() {
            return Ok(Described::default());
        }
        let page = self.fetch(self.client.inspect_logs(LogQuery::default().names(names).limit(MAX_LOGS))).await?;
        let describe = async |name: LogName| {
            let description = self.fetch(self.client.describe_log(&name)).await;
            (name, description.map(|description| crate::log::description_to_json(&description)))
        };
        let descriptions = join_all(page.logs.into_iter().map(|(log, _)| describe(log.name))).await;
        Ok(Described { descriptions, total: page.total })
    }

    /// Returns the result of `call`, or the reason why there is none.
    async fn fetch<T, E: ToString>(&self, call: impl Future<Output = Result<T, E>>) -> Result<T, String> {
        match self.environment.clock.timeout(self.timeout, call).await {
            Ok(answer) => answer.map_err(|error| error.to_string()),
            Err(_) => Err(format!("no answer came within {:?}", self.timeout)),
        }
    }

    fn write_archive(self, file: File, version: &str) -> io::Result<()> {
        let now = self.environment.clock.wall();
        let mut archive = tar::Builder::new(GzEncoder::new(file, Compression::default()));
        append(&mut archive, "README", &self.readme(version, now), now)?;
        for (name, mut content) in self.files {
            redact_strings(&mut content);
            append(&mut archive, &name, &format!("{content:#}\n"), now)?;
        }
        archive.into_inner()?.finish()?.sync_all()
    }

    fn readme(&self, version: &str, now: Timestamp) -> String {
        let time = utc(now).unwrap_or_default();
        let system = format!("{} on {}", std::env::consts::OS, std::env::consts::ARCH);
        let mut text = "`quipu doctor --bundle` has written this archive for a bug report.\n\n".to_owned();
        text.push_str(&format!("Client: quipu {version}\nSystem: {system}\nTime:   {time}\n\n{CONTENTS}\n"));
        if self.missing.is_empty() {
            text.push_str("All parts were fetched.\n");
            return text;
        }
        text.push_str("These parts could not be fetched:\n\n");
        for line in &self.missing {
            text.push_str(&format!("  {}\n", escaped(&text_without_secrets(line))));
        }
        text
    }
}

/// The logs with a problem.
#[derive(Default)]
struct Described {
    /// Up to [`MAX_LOGS`] of them, each with its description or the reason why there is none.
    descriptions: Vec<(LogName, Result<Value, String>)>,
    /// Number of all of them.
    total: u64,
}

/// Returns the names that `status` or `findings` connect with a problem, and that a log could have.
fn suspects(status: &ClusterStatus, findings: &[Finding]) -> Vec<LogName> {
    let mut names = BTreeSet::new();
    let absent = status.nodes.iter().map(|node| &node.absent_replicas);
    for problems in [&status.without_majority, &status.lost, &status.zone_risks].into_iter().chain(absent) {
        names.extend(problems.first.iter().map(|problem| &problem.name));
    }
    names.extend(status.nodes.iter().map(|node| &node.archive.failing_log));
    names.extend(status.moves.iter().map(|moving| &moving.name));
    names.extend(findings.iter().map(|finding| &finding.subject));
    names.into_iter().filter_map(|name| name.parse().ok()).take(MAX_NAMES).collect()
}

/// Returns the facts about a node that `quipu status --json` lacks.
fn node_to_json(node: &NodeStatus, inspected: &InspectedNode) -> Value {
    let journal = node.journal.map(|journal| {
        json!({
            "commits": journal.commits,
            "fsyncs": journal.fsyncs,
            "payload_bytes": journal.payload_bytes,
            "written_bytes": journal.written_bytes,
            "prepared_bytes": journal.prepared_bytes,
            "metadata_bytes": journal.metadata_bytes,
        })
    });
    let services = node.services.map(|services| {
        json!({
            "appends": services.appends,
            "appended_records": services.appended_records,
            "appended_bytes": services.appended_bytes,
            "append_errors": services.append_errors,
            "reads": services.reads,
            "read_batches": services.read_batches,
            "read_bytes": services.read_bytes,
        })
    });
    let activity = inspected.activity.iter().map(|sample| {
        json!({
            "at_ms": sample.at.get(),
            "records": sample.records,
            "bytes": sample.bytes,
            "p99_micros": sample.p99.as_micros(),
            "fsyncs": sample.fsyncs,
            "fsync_ms": sample.fsync_time.as_millis(),
        })
    });
    let listeners = inspected.kafka_listeners.iter().map(
        |listener| json!({ "name": listener.name, "advertised": listener.advertised, "protocol": listener.protocol }),
    );
    let backups = inspected.backups.iter().map(|backup| {
        json!({
            "id": backup.id,
            "store": backup.store,
            "pattern": backup.pattern,
            "created_at_ms": backup.created_at.get(),
            "logs": backup.logs,
            "bytes": backup.bytes,
        })
    });
    json!({
        "settings": inspected.settings,
        "cpu_ms": node.cpu.as_millis(),
        "journal": journal,
        "services": services,
        "kafka_listeners": Value::from_iter(listeners),
        "provider_failure": inspected.provider_failure,
        "backups": Value::from_iter(backups),
        "activity": Value::from_iter(activity),
    })
}

fn redact_strings(value: &mut Value) {
    match value {
        Value::String(text) => *text = text_without_secrets(text),
        Value::Array(items) => items.iter_mut().for_each(redact_strings),
        Value::Object(fields) => fields.values_mut().for_each(redact_strings),
        Value::Null | Value::Bool(_) | Value::Number(_) => {}
    }
}

fn append(archive: &mut tar::Builder<GzEncoder<File>>, name: &str, content: &str, now: Timestamp) -> io::Result<()> {
    let mut header = tar::Header::new_gnu();
    header.set_size(content.len() as u64);
    header.set_mode(0o600);
    header.set_uid(0);
    header.set_gid(0);
    header.set_mtime(u64::try_from(now.get() / 1_000).unwrap_or(0));
    archive.append_data(&mut header, format!("{DIRECTORY}/{name}"), content.as_bytes())
}
