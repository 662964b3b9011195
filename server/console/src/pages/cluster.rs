//! The cluster as a whole: health, nodes, load, resyncs and backups.

use std::collections::BTreeMap;

use maud::{Html, html};
use quipu_admin::doctor::{Finding, Severity, Survey, findings};
use quipu_admin::failure::Failure;
use quipu_admin::status::{node_phase_name, phase_name, state_name};
use quipu_admin::upgrade::Upgrade;
use quipu_output::{counted, grouped};
use quipu_sdk::{ByteCount, NodePhase, NodeState, NodeStatus, ResyncPhase, SessionDescription};

use crate::html::chart::chart;
use crate::html::layout::{Answer, Page};
use crate::html::{log_link, number, state, table, time};
use crate::visit::Visit;

/// Seconds of one sample of a node's activity.
const SAMPLE_SECONDS: u64 = 10;

/// The appends of all nodes during one sample.
#[derive(Default)]
struct Load {
    records: u64,
    bytes: u64,
    /// Latency of the slowest node.
    p99_micros: u64,
}

pub(super) async fn overview(visit: &Visit<'_>) -> Answer {
    let (survey, sessions) = tokio::join!(survey(visit), visit.within(700, visit.client.resync_sessions()));
    let survey = survey?;
    let sessions = sessions.and_then(Result::ok).unwrap_or_default();
    let headings =
        ["Node", "State", "Phase", "Address", "Zone", "Disk", " Replicas", " Leaders", "Certificate", "Version"];
    let upgrade = Upgrade::of(&survey.status);
    Page::new("Cluster").live(interval(&survey)).body(html! {
        (verdict(&survey, &findings(&survey, visit.site)))
        @if !survey.nodes.is_empty() { (charts(&survey)) }
        h2 { "Nodes" }
        (table(&headings, "", html! { @for status in &survey.status.nodes { (node(status, &survey)) } }))
        p class=(if upgrade.is_open() { "notice" } else { "muted" }) { "Upgrades: " (upgrade) "." }
        h2 { "In progress" }
        (work(&survey, &sessions))
    })
}

pub(super) async fn doctor(visit: &Visit<'_>) -> Answer {
    let survey = survey(visit).await?;
    let findings = findings(&survey, visit.site);
    Page::new("Doctor").live(interval(&survey)).body(html! {
        @if findings.is_empty() { (verdict(&survey, &[])) }
        @for finding in &findings {
            section class={ "notice " (finding.severity.name()) } {
                strong { (finding.severity.name()) ": " (finding.title) }
                p { (finding.reason) }
                pre.command { (finding.command) }
            }
        }
        p.muted { code { "quipu doctor" } " prints the same." }
    })
}

pub(super) async fn resyncs(visit: &Visit<'_>) -> Answer {
    let sessions = visit.client.resync_sessions().await?;
    let rows = html! { @for session in &sessions { tr {
        td { (session.name) } td { (log_link(&session.log)) } td { (session.node) } td { (phase_name(session.phase)) }
        td { @if session.phase == ResyncPhase::Live { "caught up" } @else { (progress(session.done_bytes, session.total_bytes)) } }
        (number(session.lag))
    } } };
    let empty = "No session is open. A program, or quipu resync, opens one to catch up with a log.";
    Page::new("Resync sessions").live(2).body(table(
        &["Session", "Log", "Node", "Phase", "Progress", " Lag"],
        empty,
        rows,
    ))
}

pub(super) async fn backups(visit: &Visit<'_>) -> Answer {
    let backups = visit.client.inspect_node(visit.node).await?.backups;
    let rows = html! { @for backup in backups.iter().rev() { tr {
        td { (time(backup.created_at.get())) } td { code { (backup.id) } } td.wrap { (backup.store) }
        td { @if backup.pattern.is_empty() { "the whole cluster" } @else { code { (backup.pattern) } } }
        (number(backup.logs)) td.number { (ByteCount(backup.bytes)) }
    } } };
    Page::new("Backups").live(5).body(html! {
        (table(&["Made", "Id", "Store", "Of", " Logs", " Size"], "No backup yet. Make one with quipu backup create.", rows))
        p.muted { "This is the newest one in each store. " code { "quipu backup list" } " asks the store for all." }
    })
}

async fn survey(visit: &Visit<'_>) -> Result<Survey, Failure> {
    Survey::take(visit.client, &visit.session.environment, visit.site, &visit.session.scope).await
}

/// Returns the seconds between two updates of a page that needs a survey. The interval grows with the survey's cost:
/// quickly for the first thousand logs, and slowly for further ones.
fn interval(survey: &Survey) -> u64 {
    2 + survey.status.logs.min(1_000) / 300 + survey.status.logs / 5_000
}

/// Renders the summary of the cluster's health: the most severe finding, or that all is well.
fn verdict(Survey { status, .. }: &Survey, findings: &[Finding]) -> Html {
    let nodes = counted(status.nodes.len() as u64, "node serves", "nodes serve");
    let serving = format!("{nodes} {}", counted(status.logs, "log", "logs"));
    if findings.first().is_some_and(|finding| finding.check == "unchecked") {
        return html! { p.notice.verdict {
            (serving) ", and all is well as far as " a href="/doctor" { "it was checked" } "."
        } };
    }
    html! { p class={ "notice verdict " (findings.first().map_or("", |finding| finding.severity.name())) } {
        @match findings.first() {
            None => { "All is well: " (serving) "." }
            Some(first) => {
                @if first.severity == Severity::Warning { (serving) ". Warning: " } @else { "Problem: " }
                (first.title) ". "
                a href="/doctor" { "See " (counted(findings.len() as u64, "finding", "findings")) }
            }
        }
    } }
}

/// Renders the charts of the appends of all nodes together.
fn charts(survey: &Survey) -> Html {
    // One node may have finished a sample that another has not. The charts end at the last sample that all have, or
    // their sums would drop at the end.
    let last_complete_at =
        survey.nodes.values().filter_map(|node| Some(node.activity.last()?.at)).min().unwrap_or_default();
    let mut loads = BTreeMap::<i64, Load>::new();
    for sample in survey.nodes.values().flat_map(|node| &node.activity).filter(|sample| sample.at <= last_complete_at) {
        let load = loads.entry(sample.at.get()).or_default();
        load.records = load.records.saturating_add(sample.records);
        load.bytes = load.bytes.saturating_add(sample.bytes);
        load.p99_micros = load.p99_micros.max(u64::try_from(sample.p99.as_micros()).unwrap_or(u64::MAX));
    }
    let series = |figure: fn(&Load) -> u64| loads.iter().map(|(at, load)| (*at, figure(load))).collect::<Vec<_>>();
    html! { .cards {
        (chart("Records per second", &series(|load| load.records), |records| grouped(records.div_ceil(SAMPLE_SECONDS))))
        (chart("Bytes per second", &series(|load| load.bytes), |bytes| ByteCount(bytes / SAMPLE_SECONDS).to_string()))
        (chart("p99 of appends, slowest node", &series(|load| load.p99_micros), |micros| format!("{:.1} ms", micros as f64 / 1e3)))
    } }
}

/// Renders the row of one node.
fn node(node: &NodeStatus, survey: &Survey) -> Html {
    let place = survey.placement.iter().find(|placement| placement.id == node.id);
    let is_down = node.state == NodeState::Down;
    html! { tr {
        td { strong { (node.id) } }
        td { (state(state_name(node.state), node.state == NodeState::Up)) }
        td { @match place.map(|place| place.phase) {
            Some(NodePhase::Active) => { (node_phase_name(NodePhase::Active)) }
            Some(phase) => { span.chip.warning { (node_phase_name(phase)) } }
            None => "–",
        } }
        td { (node.address) }
        td { (place.map(|place| place.zone.as_str()).filter(|zone| !zone.is_empty()).unwrap_or("–")) }
        td { @if let Some((disk, free)) = node.disk.and_then(|disk| Some((disk, disk.free?))) {
            @let used = disk.records + disk.checkpoints + disk.reclaimable + disk.reserved + disk.metadata;
            progress.bad[node.low_space.is_some()] value=(used) max=(used + free) title=(disk) {}
            " " (ByteCount(used)) " used, " (ByteCount(free)) " free"
        } @else { "–" } }
        (number(place.map(|place| place.replicas)))
        (number(place.filter(|_| !is_down).map(|place| place.leaders)))
        td { @match node.security {
            Some(security) => (format!("until {:.10}", time(security.certificate_expires_at.get()))),
            None => "–",
        } }
        td { (node.version) }
    } }
}

/// Renders the table of work in progress: moves, repairs, nodes that catch up, and resync sessions.
fn work(Survey { status, placement, .. }: &Survey, sessions: &[SessionDescription]) -> Html {
    let rows = html! {
        @for moving in &status.moves { tr {
            td { "move" }
            td { (moving.name) @if let Some(from) = moving.from { " from node " (from) } @if let Some(to) = moving.to { " to node " (to) } }
            td.wrap { (progress(moving.copied_bytes, moving.bytes)) " " (moving.obstacle) }
        } }
        @for node in &status.nodes {
            @let all_replicas = placement.iter().find(|place| place.id == node.id).map_or(0, |place| place.replicas);
            @for (kind, left) in [("repair", node.damaged_replicas), ("catch-up", node.absent_replicas.count)] {
                @if left > 0 { tr {
                    td { (kind) } td { "node " (node.id) }
                    td { progress value=(all_replicas.saturating_sub(left)) max=(all_replicas) {} " " (counted(left, "replica", "replicas")) " left" }
                } }
            }
        }
        @for session in sessions.iter().filter(|session| session.done_bytes < session.total_bytes) { tr {
            td { "resync" } td { (session.name) " of " (log_link(&session.log)) } td { (progress(session.done_bytes, session.total_bytes)) }
        } }
    };
    table(&["Work", "Of", "Progress"], "Nothing is being moved, repaired or resynced.", rows)
}

fn progress(done: u64, total: u64) -> Html {
    html! { progress value=(done) max=(total) {} " " (ByteCount(done)) " of " (ByteCount(total)) }
}
