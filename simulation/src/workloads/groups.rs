//! Members of reader groups: they join, read their logs, commit, and leave, vanish or fall asleep.
//!
//! ```text
//!   join ─▶ read ─▶ commit … ─▶ leave ────────────────────┐
//!     ▲                      ├▶ vanish: removed after its session timeout
//!     │                      └▶ sleep: loses the logs that it should release
//!     └─────────────────────────────────────────────────────┘
//! ```
//!
//! Two groups read the same logs. Deliveries and commits of each are checked at once against the
//! promises of a group: no record is skipped, and a member that has lost a log commits nothing
//! there any more.

use std::sync::Arc;
use std::time::Duration;

use quipu_protocol::environment::BoxFuture;
use quipu_sdk::{
    Consistency, Generation, GroupConfig, GroupError, GroupReader, GroupRecords, LogId, LogName, Position,
    PositionError, Positions, ReadError, RequestError,
};

use super::{Context, value_of};
use crate::checkers::groups::{Claim, Commit, Groups};
use crate::environment::clock::now;
use crate::scenario::names::{GROUPS, SHARED};
use crate::violation::Violation;

/// Possible session timeouts, in milliseconds.
const SESSIONS_MS: [u64; 3] = [1_000, 1_500, 3_000];
/// Time for which a member waits for records.
const READ_TIMEOUT: Duration = Duration::from_millis(500);
/// Maximum time after which a failed call is repeated, in milliseconds.
const MAX_RETRY_DELAY_MS: u64 = 200;
/// One commit in this many is sent late.
const ONE_IN_LATE: u64 = 12;
/// Maximum number of reads before a member leaves, vanishes or sleeps.
const MAX_TURNS: u64 = 30;

impl Context {
    fn groups<T>(&self, look: impl FnOnce(&mut Groups) -> T) -> T {
        look(&mut self.shared.groups.lock())
    }

    fn broken(&self, violation: Violation) {
        self.shared.recorder.violated(now(), violation, None);
    }
}

pub(super) async fn run(context: Context, group: usize, pause_ms: u64) {
    let group = GROUPS[group % GROUPS.len()];
    while context.is_working() {
        let session = SESSIONS_MS[usize::try_from(context.below(SESSIONS_MS.len() as u64)).unwrap_or_default()];
        let Some((mut reader, member)) = join(&context, group, session).await else {
            context.pause(MAX_RETRY_DELAY_MS).await;
            continue;
        };
        for _ in 0..1 + context.below(MAX_TURNS) {
            if !context.is_working() {
                break;
            }
            if !turn(&context, group, member, &mut reader, pause_ms).await {
                break;
            }
        }
        match context.below(3) {
            0 => {
                context.shared.recorder.mark(now(), "a-group-member-vanished");
                drop(reader);
            }
            1 if context.is_working() => {
                // The member continues later, but does not see requests to release logs meanwhile.
                context.environment.clock.sleep(Duration::from_millis(session * 3 / 2)).await;
                let _ = turn(&context, group, member, &mut reader, pause_ms).await;
                drop(reader);
            }
            // If this fails, the member is removed after its session timeout.
            _ => drop(reader.leave().await),
        }
        context.pause(pause_ms * 4).await;
    }
}

/// Joins the group. Returns the member, and the number of its membership in this run.
async fn join(context: &Context, group: &str, session_ms: u64) -> Option<(GroupReader, u64)> {
    let name = group.parse().expect("a good name");
    let member = context.groups(Groups::member);
    let config =
        GroupConfig::default().client(format!("client-{}", context.number)).session(Duration::from_millis(session_ms));
    let inner = context.client.group_positions(&name);
    let positions = CheckedPositions { context: context.clone(), group: group.to_owned(), member, session_ms, inner };
    let pattern = format!("{SHARED}*").parse().expect("a good pattern");
    let joining = context.client.reader_group(&name, &pattern).positions(Arc::new(positions)).config(config).join();
    Some((joining.await.ok()?, member))
}

/// Reads once, and usually commits. Returns false if the member cannot go on.
async fn turn(context: &Context, group: &str, member: u64, reader: &mut GroupReader, pause_ms: u64) -> bool {
    match context.environment.clock.timeout(READ_TIMEOUT, reader.next()).await {
        Ok(Ok(records)) => {
            record_deliveries(context, group, member, &records);
            // Half of the members read on while they commit.
            if member.is_multiple_of(2) && !reader.commit_in_background(records.log_id, records.next).lost.is_empty() {
                context.shared.recorder.mark(now(), "a-group-member-lost-a-log");
            }
        }
        // All addresses may belong to another cluster for a moment. The member then joins again.
        Ok(Err(error)) if context.shared.contact_first && names_another_cluster(&error) => return false,
        Ok(Err(error)) if !error.is_retryable() => {
            context.broken(Violation::new("members-can-go-on", format!("group {group}: {error:?}")));
            return false;
        }
        Ok(Err(_)) => context.pause(MAX_RETRY_DELAY_MS).await,
        Err(_) => {}
    }
    context.pause(pause_ms).await;
    if context.below(4) > 0
        && let Ok(committed) = reader.commit().await
        && !committed.lost.is_empty()
    {
        context.shared.recorder.mark(now(), "a-group-member-lost-a-log");
    }
    true
}

fn names_another_cluster(error: &GroupError) -> bool {
    let request = match error {
        GroupError::Request(error) | GroupError::Read { error: ReadError::Request(error), .. } => Some(error),
        GroupError::Position { error: PositionError::Failed(source), .. } => source.downcast_ref::<RequestError>(),
        _ => None,
    };
    matches!(request, Some(RequestError::ClusterMismatch { .. }))
}

/// Records a delivery.
fn record_deliveries(context: &Context, group: &str, member: u64, records: &GroupRecords) {
    let log = records.log.as_str();
    for record in &records.records {
        let value = value_of(record.value.as_ref()).unwrap_or(u64::MAX);
        let delivered = |groups: &mut Groups| groups.delivered(group, log, member, record.offset.get(), value);
        if let Some(violation) = context.groups(delivered) {
            context.broken(violation);
        }
    }
}

/// Positions of a group, with checks.
struct CheckedPositions {
    context: Context,
    group: String,
    /// Number of the membership in this run.
    member: u64,
    session_ms: u64,
    inner: Arc<dyn Positions>,
}

impl Positions for CheckedPositions {
    fn claim(
        &self,
        log: &LogName,
        id: LogId,
        generation: Generation,
    ) -> BoxFuture<'static, Result<Option<Position>, PositionError>> {
        let context = self.context.clone();
        let group = self.group.clone();
        let member = self.member;
        let log_name = log.to_string();
        let claim = self.inner.claim(log, id, generation);
        Box::pin(async move {
            let began = context.tick_began();
            let claimed = claim.await;
            if let Ok(found) = &claimed {
                let claim = Claim {
                    group: &group,
                    log: &log_name,
                    generation: generation.get(),
                    member,
                    found: found.map(|position| position.next.get()),
                    began,
                    ended: context.tick_began() + context.shared.tick,
                };
                if let Some(violation) = context.groups(|groups| groups.claimed(claim)) {
                    context.broken(violation);
                }
            }
            claimed
        })
    }

    fn commit(
        &self,
        log: &LogName,
        generation: Generation,
        position: Position,
    ) -> BoxFuture<'static, Result<(), PositionError>> {
        let context = self.context.clone();
        let group = self.group.clone();
        let member = self.member;
        let log_name = log.to_string();
        let commit = self.inner.commit(log, generation, position);
        let session_ms = self.session_ms;
        Box::pin(async move {
            if context.is_working() && context.below(ONE_IN_LATE) == 0 {
                // Long enough to lose the logs that it should release meanwhile.
                context.pause(4 * session_ms).await;
            }
            let asked = Commit {
                group: &group,
                log: &log_name,
                generation: generation.get(),
                member,
                position: position.next.get(),
                began: context.tick_began(),
            };
            if let Some(violation) = context.groups(|groups| groups.commits(asked)) {
                context.broken(violation);
            }
            let committed = commit.await;
            if matches!(committed, Err(PositionError::Fenced)) {
                context.shared.recorder.mark(now(), "a-group-member-was-fenced");
            }
            let at = context.tick_began() + context.shared.tick;
            if committed.is_ok()
                && let Some(violation) = context.groups(|groups| groups.committed(asked, at))
            {
                context.broken(violation);
            }
            committed
        })
    }
}

/// The only member that remains in a group.
pub(crate) struct LastMember {
    group: &'static str,
    member: u64,
    reader: GroupReader,
}

/// The logs that groups read.
pub(crate) fn shared_logs(context: &Context) -> Vec<LogName> {
    let shared = context.shared.logs.iter().filter(|plan| plan.name.starts_with(SHARED));
    shared.map(|plan| plan.name.parse().expect("a good name")).collect()
}

/// Reads every log to its end, with one remaining member in each group. In the first group, another
/// member gets some of the logs, and leaves.
pub(crate) async fn read_the_rest(context: &Context) -> Vec<LastMember> {
    let logs = shared_logs(context);
    let mut all = Vec::new();
    for group in GROUPS {
        let mut last = LastMember::of(context, group).await;
        if group == GROUPS[0] {
            let mut other = LastMember::of(context, group).await;
            while other.reader.logs().is_empty() && logs.len() > 1 || !has_all(context, group, &logs).await {
                last.turn(context).await;
                other.turn(context).await;
            }
            // The member has claimed its assigned logs by then.
            other.turn(context).await;
            drop(other.reader.leave().await);
        }
        all.push(last.read_on(context).await);
    }
    all
}

impl LastMember {
    async fn of(context: &Context, group: &'static str) -> Self {
        loop {
            match join(context, group, SESSIONS_MS[0]).await {
                Some((reader, member)) => return Self { group, member, reader },
                None => context.pause(MAX_RETRY_DELAY_MS).await,
            }
        }
    }

    async fn turn(&mut self, context: &Context) {
        let _ = turn(context, self.group, self.member, &mut self.reader, 1).await;
    }

    /// Reads every log to its end.
    pub(crate) async fn read_on(mut self, context: &Context) -> Self {
        let logs = shared_logs(context);
        while !has_all(context, self.group, &logs).await {
            self.turn(context).await;
        }
        self
    }

    /// Leaves.
    pub(crate) async fn leave(self) {
        drop(self.reader.leave().await);
    }
}

async fn has_all(context: &Context, group: &str, logs: &[LogName]) -> bool {
    for log in logs {
        let Ok(range) = context.client.offsets(log, Consistency::Linearizable).await else { return false };
        if context.groups(|groups| groups.delivered_end(group, log.as_str())) < range.end().get() {
            return false;
        }
    }
    true
}
