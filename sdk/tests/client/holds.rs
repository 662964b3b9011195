//! Tests of holds, and of trims that conflict with them.

use std::time::Duration;

use crate::scripted::{ScriptedCluster, log};
use quipu_sdk::{Cursor, HoldState, Offset, TrimError};

const MINUTE: Duration = Duration::from_secs(60);

/// A log with four records, and one of its cursors.
async fn start() -> (ScriptedCluster, Cursor) {
    let cluster = ScriptedCluster::start(3).await;
    cluster.fill(&["a", "b", "c", "d"]).await;
    let cursor = cluster.client().cursor(&log(), &"replica-7".parse().expect("a name"));
    (cluster, cursor)
}

async fn state(cursor: &Cursor) -> (u64, HoldState) {
    let found = cursor.get().await.expect("answered").expect("it exists");
    (found.position.expect("committed").get(), found.hold.expect("it had one").state)
}

#[tokio::test(start_paused = true)]
async fn trim_past_holds_returns_the_holds_that_the_error_of_trim_lists() {
    let (cluster, cursor) = start().await;
    let client = cluster.client();
    cursor.hold(Offset::new(2), MINUTE).await.expect("held");
    let refused = client.trim(&log(), Offset::new(3)).await.expect_err("it is held");
    assert_eq!(refused.to_string(), "trim would delete held records: replica-7 (from offset 2)");
    assert!(refused.has_no_side_effects() && !refused.is_retryable());
    let TrimError::RecordsHeld { holds, more: 0 } = refused else { panic!("{refused}") };

    let trimmed = client.trim_past_holds(&log(), Offset::new(3)).await.expect("forced");
    assert_eq!((trimmed.range.start(), trimmed.ended_holds), (Offset::new(3), holds));
    assert_eq!(state(&cursor).await, (2, HoldState::Trimmed));
    assert!(!cursor.release().await.expect("nothing to release"));
}

#[tokio::test(start_paused = true)]
async fn renewing_hold_commits_without_being_moved_and_reports_its_end() {
    let (cluster, cursor) = start().await;
    let hold = cursor.hold_and_renew(Offset::new(1), Duration::from_secs(4)).await.expect("held");
    let renewals = async |count| {
        let before = cluster.changes();
        cluster.until(|cluster| cluster.changes() >= before + count).await;
    };
    renewals(3).await;
    hold.advance(Offset::new(3));
    hold.advance(Offset::new(2));
    renewals(3).await;
    assert_eq!((state(&cursor).await, hold.state()), ((3, HoldState::Active), HoldState::Active));

    assert!(cursor.release().await.expect("released, as by an operator"));
    assert_eq!(hold.ended().await, HoldState::Released);
    assert!(!hold.release().await.expect("it has not begun again"));
}

#[tokio::test(start_paused = true)]
async fn closed_hold_stays_active_at_its_last_position() {
    let (_cluster, cursor) = start().await;
    let hold = cursor.hold_and_renew(Offset::new(1), MINUTE).await.expect("held");
    hold.advance(Offset::new(4));
    hold.close().await.expect("committed");
    assert_eq!(state(&cursor).await, (4, HoldState::Active));
}
