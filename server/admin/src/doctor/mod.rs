//! The checks of a cluster. `quipu doctor` and the console show their findings.
//!
//! ```text
//!   cluster ── Survey::take ──▶ facts ── checks of nodes, of data ──▶ findings
//!              all of the I/O            pure
//! ```

mod data;
mod finding;
mod listeners;
mod members;
mod nodes;
mod queues;
mod site;
mod survey;
#[cfg(test)]
mod tests;
mod upgrade;

pub use self::finding::{Finding, Severity};
pub use self::site::Site;
pub use self::survey::{Scope, Survey};

/// Returns the findings of all checks, the most severe first.
pub fn findings(survey: &Survey, site: &Site) -> Vec<Finding> {
    if let Some(finding) = members::no_cluster(survey) {
        return vec![finding];
    }
    let mut findings = nodes::check(survey, site);
    findings.extend(members::check(survey));
    findings.extend(listeners::check(survey, site));
    findings.extend(data::check(survey));
    findings.extend(queues::check(survey));
    findings.extend(upgrade::forgotten_finalization(survey));
    findings.extend(upgrade::unstored_levels(survey));
    // A missing majority comes first among the problems, because it stops appends.
    findings.sort_by_key(|finding| (finding.severity, finding.check != "majority"));
    findings
}
