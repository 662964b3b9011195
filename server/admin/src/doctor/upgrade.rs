//! The check for an upgrade that was never finalized.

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
