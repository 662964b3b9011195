//! Chains of faults, in which each step waits until a node reaches a point of the code.
//!
//! ```text
//!   at once          vote-saved          at once    leader-elected
//!   cut off a node ─▶ its power fails ─▶ heal ────▶ it is killed
//! ```

use rand::RngExt as _;
use rand::rngs::StdRng;
use serde::{Deserialize, Serialize};

use super::pick;

/// Points of elections and of replication.
pub(super) const RAFT_POINTS: &[&str] = &[
    "vote-saved",
    "vote-granted",
    "leader-elected",
    "leader-elected",
    "entries-acknowledged",
    "commit-advanced",
    "entries-truncated",
    "state-saved",
    "journal-written",
    "journal-synced",
    "replica-started",
];
/// Points at which the journal's files and its snapshots change.
pub(super) const STORAGE_POINTS: &[&str] = &[
    "segment-sealed",
    "index-written",
    "segment-prepared",
    "manifest-written",
    "segment-reclaimed",
    "segment-reused",
    "snapshot-kept",
    "snapshot-installed",
    "entries-truncated",
    "journal-written",
];

/// Points between the stages in which a segment is sorted.
pub(super) const SORTING_POINTS: &[&str] = &[
    "sorting-begun",
    "sorted-segment-written",
    "sorted-segment-listed",
    "sorted-segment-listed",
    "segment-sorted",
    "sorted-source-reclaimed",
];

/// Points of a rewrite of an archive.
pub(super) const ARCHIVE_POINTS: &[&str] = &["rewrite-begun", "archive-written", "archive-committed", "snapshot-kept"];

/// Points of a transaction.
pub(super) const TRANSACTION_POINTS: &[&str] =
    &["transaction-decided", "transaction-decided", "journal-written", "commit-advanced"];

/// Points of work queues. A crash between the two steps of a dead letter must not store it twice.
pub(super) const QUEUE_POINTS: &[&str] = &[
    "dead-letters-carried",
    "dead-letters-carried",
    "dead-letters-carried",
    "job-lock-expired",
    "job-locks-corrected",
    "commit-advanced",
    "leader-elected",
];

/// One step of a chain.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Step {
    /// The point that it waits for; `None` if it strikes at once.
    pub after: Option<String>,
    /// What it does.
    pub action: Action,
    /// The node that it strikes.
    pub target: Target,
    /// Time until it is undone, unless a later step heals it, in milliseconds.
    pub lasts_ms: u64,
    /// Seed of its random choices.
    pub draw: u64,
}

/// Effect of a step.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Action {
    /// Kills the process.
    Kill,
    /// Cuts the power.
    CutPower,
    /// Separates the node from its peers.
    CutOff,
    /// Holds the node's messages back.
    Hold,
    /// Lets the disk complete nothing.
    StallDisk,
    /// Undoes all earlier steps.
    Heal,
}

/// The node that a step strikes.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Target {
    /// The one that has reached the point. A crash happens exactly there.
    AtPoint,
    /// One that leads a group.
    Leader,
    /// One that is neither.
    Bystander,
}

/// Draws a chain over `points`. Its first step disturbs the cluster, so that rare points follow.
pub(super) fn draw(chance: &mut StdRng, points: &[&str]) -> Vec<Step> {
    use Action::{CutOff, CutPower, Heal, Hold, Kill, StallDisk};
    use Target::{AtPoint, Bystander, Leader};
    let length = chance.random_range(2..=7);
    let step = |number| {
        let after = match number {
            0 => Some("entries-acknowledged"),
            _ => chance.random_ratio(4, 5).then(|| pick(chance, points)),
        };
        let is_aimed = number > 0 && after.is_some() && chance.random_ratio(2, 3);
        Step {
            after: after.map(str::to_owned),
            action: pick(chance, &[Kill, Kill, CutPower, CutPower, CutOff, Hold, StallDisk, Heal]),
            target: if is_aimed { AtPoint } else { pick(chance, &[Leader, Leader, Bystander]) },
            lasts_ms: pick(chance, &[5, 50, 400, 800]),
            draw: chance.random(),
        }
    };
    (0..length).map(step).collect()
}

/// Deposes a leader as it commits an archive, and then its successors, so that it may lead again.
pub(super) fn overtaken_rewrite(chance: &mut StdRng) -> Vec<Step> {
    let step = |point: &str| Step {
        after: Some(point.to_owned()),
        action: Action::CutOff,
        target: Target::AtPoint,
        lasts_ms: 700,
        draw: chance.random(),
    };
    ["archive-written", "archive-committed", "archive-committed"].map(step).into()
}
