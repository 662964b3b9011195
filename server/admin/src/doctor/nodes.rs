//! Checks of processes, disks, clocks, certificates, versions and settings.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use quipu_output::counted;
use quipu_sdk::{ByteCount, CursorName, NodeState, NodeStatus, TimeSpan, WaitingReason};

use super::finding::Finding;
use super::finding::Severity::{Problem, Warning};
use super::site::{Site, filled};
use super::survey::{Outage, Survey};
use crate::escape::{command_line, escaped};
use crate::status::{archive_losses, archive_mismatch, cut_links, disk_shortage, near_end, repeated_outages};

/// Largest difference between a node's clock and the clocks of its peers that is not reported.
const MAX_SKEW_MS: u64 = 1_000;
/// Longest mean duration of an fsync that is not reported.
const MAX_FSYNC_MS: u64 = 50;
/// Number of a node's newest activity samples over which the mean duration of an fsync is computed.
const FSYNC_SAMPLES: usize = 30;
/// Minimum total time of the fsyncs in these samples. A few slow fsyncs of an idle disk are not reported.
const MIN_SYNCING_MS: u64 = 5_000;

/// A check of one node. It returns `None` if it finds nothing to report.
type Check = fn(&NodeStatus, &Survey, &Site) -> Option<Finding>;
const CHECKS: [Check; 15] = [
    outage,
    cut_link,
    unreliable,
    full_disk,
    replicas,
    slow_disk,
    damage,
    store,
    archive,
    clock,
    certificate,
    revoked_key,
    authority,
    plaintext,
    provider,
];

/// Runs every check on every node, and then the checks that compare the nodes with each other.
pub(super) fn check(survey: &Survey, site: &Site) -> Vec<Finding> {
    let mut findings = Vec::new();
    for check in CHECKS {
        for node in &survey.status.nodes {
            if let Some(finding) = check(node, survey, site) {
                findings.push(finding);
            }
        }
    }
    findings.extend(tiers(survey));
    findings.extend(refused_topics(survey));
    findings.extend(differences(survey, site));
    findings
}

/// Reports a node that is down, with the cause that the survey has found.
fn outage(node @ NodeStatus { id, address, .. }: &NodeStatus, survey: &Survey, site: &Site) -> Option<Finding> {
    if survey.status.waiting_nodes.iter().any(|waiting| waiting.id == *id) {
        // The check of the members reports it, with its cause.
        return None;
    }
    let restart = filled(&site.restart_command, node);
    Some(match survey.outages.get(id)? {
        Outage::NotJoined => Problem.of("missing-node", id, format!("node {id} has not joined the cluster")).advice(
            "After a recovery, start it with an empty data directory. If it is not to return, see quipu node remove.",
            "quipu node list",
        ),
        // Its start would restore the majority, and the empty nodes would join on what may be the wrong disks.
        Outage::Dead if survey.status.waiting_nodes.iter().any(|node| node.reason == WaitingReason::NoMajority) => {
            Problem.of("dead-node", id, format!("node {id} is down: its process does not run")).advice(
                "Check the mounts of all nodes that run empty first. Then check its own, and start it:",
                restart,
            )
        }
        Outage::Dead => Problem.of("dead-node", id, format!("node {id} is down: its process does not run")).advice(
            format!("{address} refuses connections. The end of the node's log says why. Stop no other node."),
            restart,
        ),
        Outage::LostDirectory => {
            Problem.of("lost-directory", id, format!("node {id} is down: its data directory is lost")).advice(
                "Mount its disk if that still exists. With an empty directory, it copies its logs from its peers.",
                restart,
            )
        }
        Outage::Frozen => Problem.of("frozen-node", id, format!("node {id} is down: its process is frozen")).advice(
            format!(
                "The machine answers, but {address} sends nothing. The process is stopped, swapping or overloaded."
            ),
            restart,
        ),
        Outage::Certificate(error) => {
            Problem.of("invalid-certificate", id, format!("node {id} is down: its certificate is refused")).advice(
                format!("The handshake fails with {error}. The node picks up a new certificate without a restart."),
                filled(&site.renew_command, node),
            )
        }
        Outage::Unreachable(error) => {
            Problem.of("unreachable-node", id, format!("node {id} is down: it cannot be reached")).advice(
                format!("{address}: {error}. Check its machine and the network. If it is lost, see docs/operate/replace-node.md."),
                restart,
            )
        }
        Outage::CutOff => {
            Problem.of("cut-off-node", id, format!("node {id} runs, but does not answer its peers")).advice(
                "It may be starting, lack its disk, or have another cluster_name. Check its log, its mounts and the network.",
                restart,
            )
        }
    })
}

/// Reports a node that leads nothing, because it keeps failing.
fn unreliable(node: &NodeStatus, _: &Survey, _: &Site) -> Option<Finding> {
    let advice = "Check its log, its machine, its disk and its network.";
    Some(Warning.of("unreliable-node", node.id, repeated_outages(node)?).advice(advice, "quipu status"))
}

/// Reports a node that reaches some of its peers only through other nodes.
fn cut_link(node: &NodeStatus, _: &Survey, _: &Site) -> Option<Finding> {
    let advice = "Their traffic depends on the node in between. Repair the network, and stop no node until then.";
    Some(Problem.of("cut-link", node.id, cut_links(node)?).advice(advice, "quipu status"))
}

/// Reports a disk that is too full for appends or checkpoints. The advice depends on what uses the most space: a hold,
/// a log, or other files.
fn full_disk(node: &NodeStatus, survey: &Survey, _: &Site) -> Option<Finding> {
    let severity = if node.low_space.is_some() { Problem } else { Warning };
    let finding = severity.of("full-disk", node.id, disk_shortage(node)?);
    let disk = node.disk.unwrap_or_default();
    let other_use = disk.other_files.max(disk.checkpoints);
    let Some(largest) = node.largest_logs.first().filter(|log| log.bytes > other_use) else {
        return Some(finding.advice(
            format!("No single log is the cause: {disk}. Remove files, or enlarge the disk."),
            "quipu status --disks",
        ));
    };
    let log = &largest.log;
    let size = ByteCount(largest.bytes);
    Some(match &largest.hold {
        Some(hold) if hold.cursor.starts_with(CursorName::QUEUES) => finding.advice(
            format!(
                "Unfinished jobs keep most of {log}, which has {size}. Enlarge the disk, or let workers finish them while \
                 the queue has --trim on. See what it waits for:"
            ),
            command_line("queue list", &[log], ""),
        ),
        Some(hold) => finding.advice(
            format!("A hold keeps most of {log}, which has {size}. If you release it, its reader may have to resync."),
            command_line("cursor release", &[log, &hold.cursor], ""),
        ),
        None => finding.advice(
            format!("The largest log is {log}, with {size}. Enlarge the disk, or DELETE the older half of that log:"),
            survey.alter(log, &format!("--retention-bytes {}", largest.bytes.div_ceil(2))),
        ),
    })
}

/// Finds a node that lacks replicas, because it is catching up or because they have failed.
fn replicas(node: &NodeStatus, _: &Survey, site: &Site) -> Option<Finding> {
    let NodeStatus { id, absent_replicas: absent, .. } = node;
    if absent.count == 0 {
        return None;
    }
    let count = counted(absent.count, "replica", "replicas");
    let example = match absent.first.first() {
        Some(replica) => format!("{}: {}. ", replica.name, replica.reason),
        None => String::new(),
    };
    if node.state == NodeState::Resyncing || node.low_space.is_some() {
        let finding = Problem.of("resync", id, format!("node {id} is behind with {count}"));
        let condition =
            if node.low_space.is_some() { "once its disk has space" } else { "while a majority of the nodes is up" };
        let reason = format!("{example}It catches up by itself {condition}. Stop no other node until then.");
        return Some(finding.advice(reason, "quipu top"));
    }
    let finding = Problem.of("failed-replicas", id, format!("node {id} lacks {count}"));
    Some(finding.advice(format!("{example}Check its log and its disk."), filled(&site.restart_command, node)))
}

/// Reports a disk that completes no writes, or whose fsyncs are slow on average.
fn slow_disk(NodeStatus { id, disk_stalled, .. }: &NodeStatus, survey: &Survey, _: &Site) -> Option<Finding> {
    let finding = if let Some(stalled) = disk_stalled {
        Problem.of(
            "hanging-disk",
            id,
            format!("the disk of node {id} has completed no write for {}", TimeSpan(*stalled)),
        )
    } else {
        let mut syncing_ms = 0_u64;
        let mut fsyncs = 0_u64;
        for sample in survey.nodes.get(id)?.activity.iter().rev().take(FSYNC_SAMPLES) {
            syncing_ms = syncing_ms.saturating_add(u64::try_from(sample.fsync_time.as_millis()).unwrap_or(u64::MAX));
            fsyncs = fsyncs.saturating_add(sample.fsyncs);
        }
        let mean_fsync_ms = syncing_ms.checked_div(fsyncs)?;
        if mean_fsync_ms <= MAX_FSYNC_MS || syncing_ms < MIN_SYNCING_MS {
            return None;
        }
        Warning.of("slow-fsync", id, format!("an fsync on node {id} takes about {mean_fsync_ms} ms"))
    };
    Some(finding.advice(
        "Appends wait for the disks of a majority. Reduce the load on this disk, or move its replicas to another node.",
        format!("quipu node drain {id}"),
    ))
}

/// Reports a disk that has returned corrupt data. That is a problem during the repair, and a warning afterwards.
fn damage(node @ NodeStatus { id, .. }: &NodeStatus, _: &Survey, site: &Site) -> Option<Finding> {
    let title = format!("the disk of node {id} has returned wrong bytes");
    match (node.damaged_replicas, node.refetched_entries) {
        (0, 0) => None,
        (0, entries) => Some(Warning.of("damage", id, title).advice(
            format!(
                "The node has repaired {} from its peers. Check or replace the disk. A restart resets this count.",
                counted(entries, "entry", "entries")
            ),
            filled(&site.restart_command, node),
        )),
        (replicas, _) => Some(Problem.of("repair", id, title).advice(
            format!(
                "The node repairs {} from its peers. Stop no other node until then.",
                counted(replicas, "replica", "replicas")
            ),
            "quipu status",
        )),
    }
}

/// Reports a node that cannot use the object store.
fn store(NodeStatus { id, archive, .. }: &NodeStatus, _: &Survey, _: &Site) -> Option<Finding> {
    if archive.store_problem.is_empty() {
        return None;
    }
    let finding = Problem.of("store", id, format!("node {id} cannot use the object store"));
    let reason = format!("It can neither read nor upload old records: {}.", archive.store_problem);
    Some(finding.advice(reason, "quipu tier check --quick"))
}

/// Names lost records, and nodes that could not read each other's uploads.
fn tiers(survey: &Survey) -> Vec<Finding> {
    let mut findings = Vec::new();
    for (log, loss) in archive_losses(&survey.status.nodes) {
        findings.push(Problem.of("lost-records", &log, loss).advice(
            "Readers fail at these offsets. Without a backup of these records, see quipu tier accept-loss.",
            command_line("tier refill", &[&log], "--store BACKUPS"),
        ));
    }
    if let Some(mismatch) = archive_mismatch(&survey.status.nodes) {
        findings.push(Problem.of("store-settings", "", mismatch).advice(
            "Records stay on the nodes unless a majority can read them. Give all nodes the same store and keys.",
            "quipu status --json",
        ));
    }
    findings
}

/// Names the topics whose settings a node has refused to Kafka's clients.
fn refused_topics(survey: &Survey) -> Vec<Finding> {
    let all = survey.nodes.values().flat_map(|node| &node.refused_topics);
    let by_topic: BTreeMap<&str, &str> = all.map(|refused| (refused.topic.as_str(), refused.reason.as_str())).collect();
    let mut findings = Vec::new();
    for (topic, reason) in by_topic {
        let name = escaped(topic);
        let title = format!("a Kafka client's settings for the topic {name} were refused");
        let reason = format!(
            "{}. One refused topic stops MirrorMaker for all. Change the setting at its source, or create the topic \
             without it:",
            escaped(reason)
        );
        let command = command_line("topic create", &[topic], "--partitions N");
        findings.push(Warning.of("refused-topic", name, title).advice(reason, command));
    }
    findings
}

/// Reports a node that fails to move the old records of some logs to the object store.
fn archive(NodeStatus { id, archive, .. }: &NodeStatus, _: &Survey, _: &Site) -> Option<Finding> {
    if archive.failing_logs == 0 {
        return None;
    }
    let title = format!("node {id} cannot archive {}", counted(archive.failing_logs, "log", "logs"));
    let reason = format!("Their records stay on the disks until the cause is gone. {}", archive.failure);
    Some(Problem.of("archive", id, title).advice(reason, "quipu status --disks"))
}

/// Reports a node whose clock differs from the clocks of its peers.
fn clock(node: &NodeStatus, survey: &Survey, _: &Site) -> Option<Finding> {
    // A node's skew is measured against its peers, so one wrong clock also makes the others look skewed. Only the nodes
    // with more than three quarters of the largest skew are therefore reported.
    let largest_skew_ms =
        survey.status.nodes.iter().filter_map(|other| Some(other.clock_ahead_ms?.unsigned_abs())).max()?;
    let ahead_ms = node.clock_ahead_ms?;
    if ahead_ms.unsigned_abs() <= MAX_SKEW_MS.max(largest_skew_ms / 4 * 3) {
        return None;
    }
    let skew = TimeSpan(Duration::from_millis(ahead_ms.unsigned_abs()));
    let side = if ahead_ms < 0 { "behind" } else { "ahead" };
    Some(Warning.of("clock", node.id, format!("the clock of node {} is {skew} {side}", node.id)).advice(
        "With a large skew, a node trims no log by age, and misjudges certificates.",
        filled("ssh {host} sudo timedatectl set-ntp true", node),
    ))
}

/// Reports a node whose certificate has expired, or will soon.
fn certificate(node: &NodeStatus, survey: &Survey, site: &Site) -> Option<Finding> {
    let end = near_end(node.security?.certificate_expires_at, survey.now)?;
    Some(Warning.of("certificate", node.id, format!("the certificate of node {} {end}", node.id)).advice(
        "Peers and clients refuse an expired certificate. The node picks up a new one without a restart.",
        filled(&site.renew_command, node),
    ))
}

/// Reports a node that has loaded a certificate with a revoked key. It works only until its connections end.
fn revoked_key(node: &NodeStatus, _: &Survey, site: &Site) -> Option<Finding> {
    if !node.security?.is_key_revoked {
        return None;
    }
    Some(Problem.of("revoked-key", node.id, format!("node {} uses a revoked key", node.id)).advice(
        "Its peers refuse its new connections. A certificate with a new key needs no restart.",
        filled(&site.renew_command, node),
    ))
}

/// Reports a node whose CA has expired, or will soon.
fn authority(node: &NodeStatus, survey: &Survey, _: &Site) -> Option<Finding> {
    let end = near_end(node.security?.authority_expires_at, survey.now)?;
    Some(Warning.of("authority", node.id, format!("the CA of node {} {end}", node.id)).advice(
        "All certificates expire with the CA. Replacing it takes several steps.",
        "quipu certs rotate-ca --help",
    ))
}

/// Reports a node that has TLS, but also accepts clients without it.
fn plaintext(node: &NodeStatus, _: &Survey, site: &Site) -> Option<Finding> {
    if !node.security?.allows_plaintext {
        return None;
    }
    Some(Warning.of("plaintext", node.id, format!("node {} accepts clients without a login", node.id)).advice(
        "Such clients may do everything. Remove security.allow_plaintext, and restart the node.",
        filled(&site.restart_command, node),
    ))
}

/// Reports a node that cannot load the keys of the OpenID provider.
fn provider(node: &NodeStatus, survey: &Survey, _: &Site) -> Option<Finding> {
    let failure = &survey.nodes.get(&node.id)?.provider_failure;
    if failure.is_empty() {
        return None;
    }
    let title = format!("node {} cannot load the keys of the OpenID provider", node.id);
    let reason = format!(
        "Its last attempt: {}. It accepts no token of a new key, and misses the withdrawal of an old one. Check the \
         provider, and the settings oauth.jwks and oauth.ca_file.",
        escaped(failure)
    );
    Some(Warning.of("provider-keys", node.id, title).advice(reason, filled("ssh {host} journalctl -u quipu", node)))
}

/// Names each version or setting that is not equal on all nodes. The node with the rarest value should change.
fn differences(survey: &Survey, site: &Site) -> Vec<Finding> {
    let mut nodes = Vec::new();
    for node in &survey.status.nodes {
        if let Some(values) = version_and_settings(node, survey) {
            nodes.push((node, values));
        }
    }
    let keys: BTreeSet<&str> = nodes.iter().flat_map(|(_, values)| values.keys().copied()).collect();

    let mut findings = Vec::new();
    for key in keys {
        let mut by_value = BTreeMap::<&str, Vec<&NodeStatus>>::new();
        for (node, values) in &nodes {
            let value = values.get(key).copied().unwrap_or("the default");
            by_value.entry(value).or_default().push(node);
        }
        if by_value.len() > 1
            && let Some(rarest_value_nodes) = by_value.values().min_by_key(|nodes| nodes.len())
        {
            let outlier = rarest_value_nodes[0];
            let values: String =
                by_value.iter().map(|(value, nodes)| format!("Node {} has {value}. ", nodes[0].id)).collect();
            let reason = format!("{values}Change node {}, and restart it.", outlier.id);
            let finding = Warning.of("unequal", key, format!("the nodes differ in {key}"));
            findings.push(finding.advice(reason, filled(&site.restart_command, outlier)));
        }
    }
    findings
}

/// Returns the settings of `node` and its version, by their keys. Returns `None` if it has not answered.
fn version_and_settings<'a>(node: &'a NodeStatus, survey: &'a Survey) -> Option<BTreeMap<&'a str, &'a str>> {
    let settings = &survey.nodes.get(&node.id)?.settings;
    let mut values: BTreeMap<&str, &str> = settings.iter().filter_map(|setting| setting.split_once('=')).collect();
    // Versions are compared without build metadata, such as `+unoptimized`.
    let version = node.version.split_once('+').map_or(node.version.as_str(), |(release, _)| release);
    values.insert("version", version);
    Some(values)
}
