//! The checks for an upgrade that is not complete.

use quipu_sdk::NodeState;

use super::finding::Finding;
use super::finding::Severity::Warning;
use super::survey::Survey;
use crate::upgrade::Upgrade;

/// Number of days for which an operator may keep the way back open without a warning.
const TRIAL_DAYS: i64 = 7;

const DAY_MS: i64 = 86_400_000;

/// Reports a cluster all of whose nodes have supported a higher level for [`TRIAL_DAYS`].
pub(super) fn forgotten_finalization(survey: &Survey) -> Option<Finding> {
    let Upgrade { level, target, ready_since, .. } = Upgrade::of(&survey.status);
    let days = survey.now.get().saturating_sub(ready_since?.get()) / DAY_MS;
    if days < TRIAL_DAYS {
        return None;
    }
    let title = format!("the upgrade to level {target} has not been finalized for {days} days");
    let reason = format!(
        "The cluster stays at level {level}, without the features of the new release. Once no node has to return to \
         the former release, raise the level. This cannot be undone:"
    );
    Some(Warning.of("unfinalized", "", title).advice(reason, "quipu upgrade finalize"))
}

/// Reports each running node whose data directory lacks the level of the cluster.
pub(super) fn unstored_levels(survey: &Survey) -> impl Iterator<Item = Finding> {
    let level = survey.status.level;
    let lagging = survey.status.nodes.iter().filter(move |node| node.level.is_some_and(|stored| stored < level));
    lagging.filter(|node| node.state == NodeState::Up).map(move |node| {
        let title = format!("node {} has not stored the cluster's level {level}", node.id);
        let reason = "It cannot use the features of that level. Its log says why it cannot write to its data directory. \
                      Once you have mended that, the node stores the level by itself. Check it:";
        Warning.of("level", node.id, title).advice(reason, "quipu upgrade status")
    })
}
