//! Checks of processes, disks, clocks, certificates, versions and settings.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use quipu_output::counted;
use quipu_sdk::{ByteCount, NodeState, NodeStatus, TimeSpan};

use super::finding::Finding;
use super::finding::Severity::{Problem, Warning};
use super::site::{Site, filled};
use super::survey::{Outage, Survey};
use crate::escape::command_line;
use crate::status::{archive_losses, archive_mismatch, cut_links, disk_shortage, near_end};

const MAX_SKEW_MS: u64 = 1_000;
const MAX_FSYNC_MS: u64 = 50;
/// Number of the newest samples by which a disk is judged, and the least time that it must have worked in them.
const FSYNC_SAMPLES: usize = 30;
const MIN_SYNCING_MS: u64 = 5_000;

type Check = fn(&NodeStatus, &Survey, &Site) -> Option<Finding>;
const CHECKS: [Check; 12] = [
    outage,
    cut_link,
    full_disk,
    replicas,
    slow_disk,
    damage,
    store,
    archive,
    clock,
    certificate,
    authority,
    plaintext,
];

pub(super) fn check(survey: &Survey, site: &Site) -> Vec<Finding> {
    let each =
        CHECKS.iter().flat_map(|check| survey.status.nodes.iter().filter_map(move |node| check(node, survey, site)));
    each.chain(tiers(survey)).chain(differences(survey, site)).collect()
}

fn outage(node @ NodeStatus { id, address, .. }: &NodeStatus, survey: &Survey, site: &Site) -> Option<Finding> {
    let restart = filled(&site.restart_command, node);
    Some(match survey.outages.get(id)? {
        Outage::NotJoined => Problem.of("missing-node", id, format!("node {id} has not joined the cluster")).advice(
            "After a recovery, start it with an empty data directory. If it is not to return, see quipu node remove.",
            "quipu node list",
        ),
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
            format!("The machine answers, and {address} sends nothing. It is stopped, swapping or overloaded."),
            restart,
        ),
        Outage::Certificate(error) => {
            Problem.of("invalid-certificate", id, format!("node {id} is down: its certificate is refused")).advice(
                format!("The handshake fails with {error}. It needs no restart."),
                filled(&site.renew_command, node),
            )
        }
        Outage::Unreachable(error) => {
            Problem.of("unreachable-node", id, format!("node {id} is down: it cannot be reached")).advice(
                format!("{address}: {error}. Check its machine and the network. If it is lost, see quipu node remove."),
                restart,
            )
        }
        Outage::CutOff => Problem
            .of("cut-off-node", id, format!("node {id} runs, but does not answer its peers"))
            .advice("It may be starting. Otherwise check its log, and the network between the nodes.", restart),
    })
}

fn cut_link(node: &NodeStatus, _: &Survey, _: &Site) -> Option<Finding> {
    let advice = "Their traffic depends on the node in between. Check the network, and stop no node until then.";
    Some(Problem.of("cut-link", node.id, cut_links(node)?).advice(advice, "quipu status"))
}

fn full_disk(node: &NodeStatus, survey: &Survey, _: &Site) -> Option<Finding> {
    let severity = if node.low_space.is_some() { Problem } else { Warning };
    let finding = severity.of("full-disk", node.id, disk_shortage(node)?);
    let disk = node.disk.unwrap_or_default();
    let Some(largest) = node.largest_logs.first().filter(|log| log.bytes > disk.other_files.max(disk.checkpoints))
    else {
        return Some(finding.advice(
            format!("No single log is the cause: {disk}. Remove files, or enlarge the disk."),
            "quipu status --disks",
        ));
    };
    let log = &largest.log;
    let size = ByteCount(largest.bytes);
    Some(match &largest.hold {
        Some(hold) => finding.advice(
            format!("A hold keeps most of {log}, which has {size}. Without it, its reader may have to resync."),
            command_line("cursor release", &[log, &hold.cursor], ""),
        ),
        None => finding.advice(
            format!("The largest log is {log}, with {size}. Enlarge the disk, or DELETE the older half of that log:"),
            survey.alter(log, &format!("--retention-bytes {}", largest.bytes.div_ceil(2))),
        ),
    })
}

fn replicas(
    node @ NodeStatus { id, absent_replicas: absent, .. }: &NodeStatus,
    _: &Survey,
    site: &Site,
) -> Option<Finding> {
    let count = counted(Some(absent.count).filter(|count| *count > 0)?, "replica", "replicas");
    let example =
        absent.first.first().map(|replica| format!("{}: {}. ", replica.name, replica.reason)).unwrap_or_default();
    Some(if node.state == NodeState::Resyncing || node.low_space.is_some() {
        Problem
            .of("resync", id, format!("node {id} is behind with {count}"))
            .advice(format!("{example}It catches up by itself. Stop no other node until then."), "quipu top")
    } else {
        Problem
            .of("failed-replicas", id, format!("node {id} lacks {count}"))
            .advice(format!("{example}Check its log and its disk."), filled(&site.restart_command, node))
    })
}

fn slow_disk(NodeStatus { id, disk_stalled, .. }: &NodeStatus, survey: &Survey, _: &Site) -> Option<Finding> {
    let finding = if let Some(stalled) = disk_stalled {
        Problem.of(
            "hanging-disk",
            id,
            format!("the disk of node {id} has completed no write for {}", TimeSpan(*stalled)),
        )
    } else {
        let samples = survey.nodes.get(id)?.activity.iter().rev().take(FSYNC_SAMPLES);
        let (ms, count) = samples.fold((0, 0), |(ms, count), sample| {
            (sample.fsync_ms.saturating_add(ms), sample.fsyncs.saturating_add(count))
        });
        let mean = ms.checked_div(count).filter(|mean| *mean > MAX_FSYNC_MS && ms >= MIN_SYNCING_MS)?;
        Warning.of("slow-fsync", id, format!("an fsync on node {id} takes about {mean} ms"))
    };
    Some(finding.advice(
        "Appends wait for the disks of a majority. Relieve this one, or move its replicas to a further node.",
        format!("quipu node drain {id}"),
    ))
}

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

fn store(NodeStatus { id, archive, .. }: &NodeStatus, _: &Survey, _: &Site) -> Option<Finding> {
    let finding = Problem.of("store", id, format!("node {id} cannot use the object store"));
    let reason = format!("It can neither read nor upload old records: {}.", archive.store_problem);
    (!archive.store_problem.is_empty()).then(|| finding.advice(reason, "quipu tier check --quick"))
}

/// Names lost records, and nodes that could not read each other's uploads.
fn tiers(survey: &Survey) -> Vec<Finding> {
    let mut findings = Vec::new();
    for (log, loss) in archive_losses(&survey.status.nodes) {
        findings.push(Problem.of("lost-records", &log, loss).advice(
            "Readers fail there. Without a backup of these records, see quipu tier accept-loss.",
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

fn archive(NodeStatus { id, archive, .. }: &NodeStatus, _: &Survey, _: &Site) -> Option<Finding> {
    let title = format!("node {id} cannot archive {}", counted(archive.failing_logs, "log", "logs"));
    let reason = format!("Their records stay on the disks until the cause is gone. {}", archive.failure);
    (archive.failing_logs > 0).then(|| Problem.of("archive", id, title).advice(reason, "quipu status --disks"))
}

fn clock(node: &NodeStatus, survey: &Survey, _: &Site) -> Option<Finding> {
    // One wrong clock also shifts the medians of its peers.
    let largest = survey.status.nodes.iter().filter_map(|other| Some(other.clock_ahead_ms?.unsigned_abs())).max()?;
    let ms = node.clock_ahead_ms.filter(|ms| ms.unsigned_abs() > MAX_SKEW_MS.max(largest / 4 * 3))?;
    let skew = TimeSpan(Duration::from_millis(ms.unsigned_abs()));
    let side = if ms < 0 { "behind" } else { "ahead" };
    Some(Warning.of("clock", node.id, format!("the clock of node {} is {skew} {side}", node.id)).advice(
        "With a large skew, a node trims no log by age, and misjudges certificates.",
        filled("ssh {host} sudo timedatectl set-ntp true", node),
    ))
}

fn certificate(node: &NodeStatus, survey: &Survey, site: &Site) -> Option<Finding> {
    let end = near_end(node.security?.certificate_expires_at, survey.now)?;
    Some(Warning.of("certificate", node.id, format!("the certificate of node {} {end}", node.id)).advice(
        "Peers and clients refuse an expired one. A new one needs no restart.",
        filled(&site.renew_command, node),
    ))
}

fn authority(node: &NodeStatus, survey: &Survey, _: &Site) -> Option<Finding> {
    let end = near_end(node.security?.authority_expires_at, survey.now)?;
    Some(
        Warning
            .of("authority", node.id, format!("the CA of node {} {end}", node.id))
            .advice("All certificates end with it. Its replacement has several steps.", "quipu certs rotate-ca --help"),
    )
}

fn plaintext(node: &NodeStatus, _: &Survey, site: &Site) -> Option<Finding> {
    node.security.filter(|security| security.allows_plaintext)?;
    Some(Warning.of("plaintext", node.id, format!("node {} accepts clients without a login", node.id)).advice(
        "They may do everything. Remove security.allow_plaintext, and restart it.",
        filled(&site.restart_command, node),
    ))
}

/// Names each version or setting that is not equal on all nodes. The node with the rarest value should change.
fn differences(survey: &Survey, site: &Site) -> Vec<Finding> {
    let described = survey.status.nodes.iter().filter_map(|node| {
        let settings = survey.nodes.get(&node.id)?.settings.iter().filter_map(|setting| setting.split_once('='));
        // Versions are compared without build metadata, such as `+unoptimized`.
        let version = node.version.split_once('+').map_or(node.version.as_str(), |(release, _)| release);
        Some((node, settings.chain([("version", version)]).collect()))
    });
    let nodes: Vec<(&NodeStatus, BTreeMap<&str, &str>)> = described.collect();
    let keys: BTreeSet<&str> = nodes.iter().flat_map(|(_, values)| values.keys().copied()).collect();
    let difference = |key: &str| {
        let mut by_value = BTreeMap::<&str, Vec<&NodeStatus>>::new();
        for (node, values) in &nodes {
            by_value.entry(values.get(key).unwrap_or(&"the default")).or_default().push(node);
        }
        let odd = by_value.values().min_by_key(|nodes| nodes.len()).filter(|_| by_value.len() > 1)?[0];
        let values: String =
            by_value.iter().map(|(value, nodes)| format!("Node {} has {value}. ", nodes[0].id)).collect();
        Some(
            Warning
                .of("unequal", key, format!("the nodes differ in {key}"))
                .advice(format!("{values}Change node {}, and restart it.", odd.id), filled(&site.restart_command, odd)),
        )
    };
    keys.into_iter().filter_map(difference).collect()
}
