//! Judges the calls of users, and the audit log.

use std::collections::BTreeMap;
use std::time::Duration;

use super::judge::{JudgeResult, JudgeTask};
use super::{READING_LIMIT, Run};
use crate::event::EventKind;
use crate::history::Call;

/// Limit until all nodes have appended their waiting audit records.
const AUDIT_LIMIT: Duration = Duration::from_secs(90);

impl Run<'_> {
    pub(super) fn check_access(&mut self) {
        if !self.scenario.secured {
            return;
        }
        let mut appended = BTreeMap::new();
        for operation in self.history.snapshot() {
            if let Call::Append { values, .. } = operation.call {
                appended.extend(values.into_iter().map(|value| (value, operation.invoked)));
            }
        }
        let limit = self.scenario.revocation_limit();
        let violations = self.access.lock().judge_uses(limit, &appended);
        for violation in violations {
            self.recorder.violated(self.now(), violation, None);
        }
        self.check_audit();
    }

    fn check_audit(&mut self) {
        if !self.until(AUDIT_LIMIT, |run| run.waiting_audit_records() == 0) {
            let details = format!("{} records still wait after {AUDIT_LIMIT:?}", self.waiting_audit_records());
            return self.violated("changes-are-audited", details);
        }
        let Some(JudgeResult::Audit(audit)) = self.ask(JudgeTask::Audit, READING_LIMIT) else {
            return self.violated("every-copy-can-be-read", format!("the audit log: not within {READING_LIMIT:?}"));
        };
        let events = self.recorder.record().events;
        let last_stop =
            events.iter().filter(|event| matches!(event.what, EventKind::Stopped { .. })).map(|event| event.at).max();
        let violations = self.access.lock().judge_audit(&audit, last_stop);
        for violation in violations {
            self.recorder.violated(self.now(), violation, None);
        }
    }

    fn waiting_audit_records(&self) -> u64 {
        let gauges = self.cluster.nodes.values().filter_map(|node| node.server()).flat_map(|server| server.footprint());
        gauges.filter(|gauge| gauge.name == "audit-records").map(|gauge| gauge.value).sum()
    }
}
