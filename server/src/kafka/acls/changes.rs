//! Applies the grants or the revocations of one request.
//!
//! Each user has changes of its own, so a request can fail in part. That must not leave a user with a grant but without
//! the denial that was meant to limit it. So the changes that narrow rights come first. If one of them fails, no change
//! widens the rights of the users that it concerns.

use std::collections::{BTreeMap, BTreeSet};

use futures_util::FutureExt as _;
use futures_util::future::join_all;
use quipu_kafka::ErrorCode;
use quipu_protocol::access::{Effect, Permission, ResourcePattern};
use quipu_protocol::environment::BoxFuture;
use quipu_protocol::{UserName, v1};

use crate::kafka::call::Call;
use crate::kafka::failure::Failure;

/// Number of permissions in one grant or revocation. All of them fit into its audit record.
const PERMISSIONS_PER_CHANGE: usize = 128;
/// Number of grants or revocations of one request that run at a time.
const CONCURRENT_CHANGES: usize = 8;

/// A permission with its user.
pub(super) type Held = (UserName, Permission);

/// Decides if permissions are added or removed.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Direction {
    Grant,
    Revoke,
}

/// The permissions that one request adds or removes.
pub(super) struct Changes {
    direction: Direction,
    narrowing: BTreeSet<Held>,
    widening: BTreeSet<Held>,
    /// The users whose rights the request was to narrow, and cannot.
    pub(super) not_narrowed: BTreeSet<UserName>,
}

impl Changes {
    pub(super) const fn new(direction: Direction) -> Self {
        Self { direction, narrowing: BTreeSet::new(), widening: BTreeSet::new(), not_narrowed: BTreeSet::new() }
    }

    pub(super) fn add(&mut self, held: Held) {
        let (_, permission) = &held;
        match (self.direction, permission.effect) {
            (Direction::Grant, Effect::Deny) | (Direction::Revoke, Effect::Allow) => self.narrowing.insert(held),
            (Direction::Grant, Effect::Allow) | (Direction::Revoke, Effect::Deny) => self.widening.insert(held),
        };
    }

    /// Makes the changes, and returns the failure of each that was not made or has an unknown outcome.
    pub(super) async fn apply(self, call: &Call) -> BTreeMap<Held, Failure> {
        let Self { direction, narrowing, widening, mut not_narrowed } = self;
        let mut failures = change_all(call, direction, narrowing).await;
        not_narrowed.extend(failures.keys().map(|(user, _)| user.clone()));

        let concerns_everyone = not_narrowed.contains(&UserName::everyone());
        let mut safe = BTreeSet::new();
        for (user, permission) in widening {
            let is_concerned = if user.is_everyone() { !not_narrowed.is_empty() } else { not_narrowed.contains(&user) };
            if concerns_everyone || is_concerned {
                let reason = "not attempted, because an ACL of this request that limits the same user has failed";
                failures.insert((user, permission), Failure::new(ErrorCode::INVALID_REQUEST, reason));
            } else {
                safe.insert((user, permission));
            }
        }
        failures.extend(change_all(call, direction, safe).await);
        failures
    }
}

async fn change_all(call: &Call, direction: Direction, all: BTreeSet<Held>) -> BTreeMap<Held, Failure> {
    // Changing a permission for logs needs more rights than changing an ACL, so the two kinds succeed or fail apart.
    let mut alike = BTreeMap::<(UserName, bool), Vec<Permission>>::new();
    for (user, permission) in all {
        let is_for_logs = matches!(permission.pattern, ResourcePattern::Logs(_));
        alike.entry((user, is_for_logs)).or_default().push(permission);
    }
    let mut batches = Vec::new();
    for ((user, _), permissions) in &alike {
        batches.extend(permissions.chunks(PERMISSIONS_PER_CHANGE).map(|batch| (user, batch)));
    }

    let mut failures = BTreeMap::new();
    for round in batches.chunks(CONCURRENT_CHANGES) {
        let mut running = Vec::new();
        for (user, batch) in round {
            running.push(change(call, direction, user, batch));
        }
        let outcomes = join_all(running).await;
        for (&(user, batch), outcome) in round.iter().zip(outcomes) {
            let Err(error) = outcome else { continue };
            let failure = failure_of(error);
            failures.extend(batch.iter().map(|permission| ((user.clone(), permission.clone()), failure.clone())));
        }
    }
    failures
}

fn change<'a>(
    call: &'a Call,
    direction: Direction,
    user: &UserName,
    permissions: &[Permission],
) -> BoxFuture<'a, Result<v1::AccessChanged, v1::Error>> {
    let random = &call.shared().environment.random;
    let request = v1::ChangePermissionsRequest {
        request_id: [random.next(), random.next()].into_iter().flat_map(u64::to_be_bytes).collect(),
        user: user.to_string(),
        permissions: permissions.iter().map(v1::Permission::of).collect(),
    };
    match direction {
        Direction::Grant => call.services.grant_to_principal(call.sender.clone(), request).boxed(),
        Direction::Revoke => call.services.revoke(call.sender.clone(), request).boxed(),
    }
}

/// Converts the error of a call about permissions.
pub(super) fn failure_of(error: v1::Error) -> Failure {
    Failure::of_operation(error).replacing(ErrorCode::INVALID_CONFIG, ErrorCode::INVALID_REQUEST)
}
