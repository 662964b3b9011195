//! Text for moves of replicas, and the wait for them.

use std::collections::BTreeSet;
use std::time::Duration;

use indicatif::{ProgressBar, ProgressFinish, ProgressStyle};
use quipu_admin::failure::Failure;
use quipu_sdk::{ByteCount, Client, Environment, LogName, Move, NodeId, PlacementDescription, TimeSpan};
use serde_json::{Value, json};

use crate::report;

/// Pause between two requests for the state of the moves.
pub(crate) const POLL_INTERVAL: Duration = Duration::from_millis(250);

/// Number of blocked groups that are named.
const NAMED_BLOCKED: usize = 10;

/// The remaining time of a copy is shown once it has its size divided by this number. Until then it may be waiting for
/// its turn, and its speed says nothing.
const ESTIMATE_FRACTION: u64 = 100;

/// Describes a move, for example `orders moves from node 1 to node 4: 12 MB of 80 MB, 6 MB/s, 11 seconds left`.
pub(crate) fn line(moving: &Move) -> String {
    let Move { name, from, to, .. } = moving;
    let route = match (from, to) {
        (None, Some(to)) => format!("{name} gets a replica on node {to}"),
        (Some(from), None) => format!("{name} drops its replica on node {from}"),
        (Some(from), Some(to)) => format!("{name} moves from node {from} to node {to}"),
        (None, None) => name.clone(),
    };
    format!("{route}: {}", progress(moving))
}

/// Describes the state of a move, for example `12 MB of 80 MB, 6 MB/s, 11 seconds left`.
pub(crate) fn progress(moving: &Move) -> String {
    let Move { to, bytes, copied_bytes, elapsed, obstacle, .. } = moving;
    let elapsed_ms = u64::try_from(elapsed.as_millis()).unwrap_or(u64::MAX);
    let speed = copied_bytes.saturating_mul(1_000).checked_div(elapsed_ms).filter(|speed| *speed > 0);
    match speed {
        _ if !obstacle.is_empty() => format!("waits, because {obstacle}"),
        _ if moving.is_cancelled => "reverses a cancelled move".to_owned(),
        _ if to.is_none() || copied_bytes >= bytes => "changes its voters".to_owned(),
        None => format!("{} to copy", ByteCount(*bytes)),
        Some(_) if *copied_bytes < bytes / ESTIMATE_FRACTION => {
            format!("{} of {}", ByteCount(*copied_bytes), ByteCount(*bytes))
        }
        Some(speed) => {
            let left = TimeSpan(Duration::from_millis((bytes - copied_bytes).saturating_mul(1_000) / speed));
            format!("{} of {}, {}/s, {left} left", ByteCount(*copied_bytes), ByteCount(*bytes), ByteCount(speed))
        }
    }
}

pub(crate) fn to_json(moving: &Move) -> Value {
    json!({
        "log": moving.name,
        "from": moving.from.map(NodeId::get),
        "to": moving.to.map(NodeId::get),
        "cancelled": moving.is_cancelled,
        "bytes": moving.bytes,
        "copied_bytes": moving.copied_bytes,
        "elapsed_ms": moving.elapsed.as_millis(),
        "obstacle": Some(&moving.obstacle).filter(|obstacle| !obstacle.is_empty()),
    })
}

/// Returns a line for each of the first groups whose move cannot begin, and one line that counts the others.
pub(crate) fn blocked(placement: &PlacementDescription) -> impl Iterator<Item = String> {
    let named = placement.blocked.first.iter().take(NAMED_BLOCKED);
    let unnamed = placement.blocked.count.saturating_sub(named.len() as u64);
    let lines = named.map(|group| format!("{} cannot move yet: {}", group.name, group.reason));
    lines.chain((unnamed > 0).then(|| format!("{unnamed} more cannot move yet")))
}

/// A line of progress on a terminal, which vanishes at the end.
pub(crate) fn spinner() -> ProgressBar {
    let style =
        ProgressStyle::with_template("{spinner:.cyan} {wide_msg}").unwrap_or_else(|_| ProgressStyle::default_spinner());
    ProgressBar::new_spinner().with_style(style).with_finish(ProgressFinish::AndClear)
}

/// State of a wait.
pub(crate) enum Progress {
    /// The wait continues. A terminal shows this text meanwhile.
    Waiting(String),
    Done,
}

/// Polls the placement until `check_progress` returns [`Progress::Done`] or fails.
///
/// Each obstacle is reported once, when it appears. An unavailable cluster does not end the wait, because it does not
/// end the moves either.
pub(crate) async fn wait(
    client: &Client,
    environment: &Environment,
    log: Option<&LogName>,
    mut check_progress: impl FnMut(&PlacementDescription) -> Result<Progress, Failure>,
) -> Result<(), Failure> {
    let spinner = spinner();
    let mut reported = BTreeSet::new();
    loop {
        let obstacles: Vec<String> = match client.placement().describe(log).await {
            Ok(placement) => {
                let Progress::Waiting(text) = check_progress(&placement)? else { return Ok(()) };
                spinner.set_message(text);
                obstacles_of(&placement, log)
            }
            Err(error) if error.is_retryable() => vec![format!("still waiting: {error}")],
            Err(error) => return Err(error.into()),
        };
        for obstacle in obstacles.iter().filter(|obstacle| !reported.contains(*obstacle)) {
            spinner.suspend(|| report(obstacle));
        }
        reported = obstacles.into_iter().collect();
        spinner.tick();
        environment.clock.sleep(POLL_INTERVAL).await;
    }
}

/// Describes what holds up the move of `log`, or all moves if there is no `log`.
fn obstacles_of(placement: &PlacementDescription, log: Option<&LogName>) -> Vec<String> {
    let mut obstacles = Vec::new();
    for moving in &placement.moves {
        let is_awaited = log.is_none_or(|log| log.as_str() == moving.name);
        if is_awaited && !moving.obstacle.is_empty() {
            obstacles.push(line(moving));
        }
    }
    if log.is_none() {
        obstacles.extend(blocked(placement));
    }
    obstacles
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn line_has_the_speed_and_the_remaining_time_or_the_obstacle() {
        let moving = changed!(
            Move::default(),
            name = "orders".to_owned(),
            from = Some(NodeId::new(1)),
            to = Some(NodeId::new(4)),
            bytes = 80_000_000,
            copied_bytes = 12_000_000,
            elapsed = Duration::from_secs(2)
        );
        assert_eq!(line(&moving), "orders moves from node 1 to node 4: 12 MB of 80 MB, 6 MB/s, 11 seconds left");
        let waiting = changed!(moving.clone(), copied_bytes = 2_000);
        assert_eq!(progress(&waiting), "2 kB of 80 MB");
        let stuck = changed!(moving, from = None, obstacle = "node 4 does not answer".to_owned());
        assert_eq!(line(&stuck), "orders gets a replica on node 4: waits, because node 4 does not answer");
    }
}
