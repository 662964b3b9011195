//! Holds of cursors, and the trims that meet them.

use std::sync::Arc;
use std::time::Duration;

use futures_util::future::{join, join_all};
use quipu_fakes::TestClock;
use quipu_protocol::v1;
use quipu_protocol::v1::cursor_hold::State;
use quipu_protocol::v1::cursor_refused::Reason;
use quipu_protocol::v1::error::Kind;
use tonic::{Response, Status};

use crate::batches::batch;
use crate::http::metrics;
use crate::node::{LOG, Node, config_with, environment_with_clock, kind, within};

const TEN_MINUTES: u64 = 600_000;

/// A node with four records in its log, on which commits wait for a minute.
async fn start(max_hold_bytes: Option<u64>) -> (Arc<TestClock>, Node) {
    let (clock, environment) = environment_with_clock();
    let node = Node::start_in(environment, config_with(1, &[("log.cursor_commit_interval_ms", 60_000)])).await;
    let node =
        node.having(v1::LogConfig { max_hold_ms: Some(TEN_MINUTES), max_hold_bytes, ..Default::default() }).await;
    for value in ["a", "b", "c", "d"] {
        node.append(LOG, batch(&[value])).await.expect("is appended");
    }
    (clock, node)
}

async fn commit(node: &Node, cursor: &str, position: u64, hold_ms: u64) -> Result<(), Status> {
    let commit = v1::CursorCommit { cursor: cursor.to_owned(), position, hold_ms, ..Default::default() };
    let request = v1::CommitCursorRequest { log: LOG.to_owned(), commit: Some(commit), ..Default::default() };
    within(node.cursors().commit_cursor(request)).await.map(drop)
}

async fn hold(node: &Node, cursor: &str, position: u64) {
    commit(node, cursor, position, TEN_MINUTES).await.expect("it is held at once");
}

async fn hold_of(node: &Node, cursor: &str) -> v1::CursorHold {
    let request = v1::GetCursorRequest { log: LOG.to_owned(), cursor: cursor.to_owned(), log_id: 0 };
    let found = within(node.cursors().get_cursor(request)).await.expect("an answer").into_inner();
    found.cursor.and_then(|cursor| cursor.hold).expect("it has had a hold")
}

async fn release(node: &Node, cursor: &str, number: u64) -> bool {
    let request = v1::ReleaseHoldRequest { log: LOG.to_owned(), cursor: cursor.to_owned(), number, log_id: 0 };
    within(node.cursors().release_hold(request)).await.expect("an answer").into_inner().released
}

async fn trim(node: &Node, to: u64, force: bool) -> Result<v1::TrimResponse, Status> {
    let request = v1::TrimRequest { log: LOG.to_owned(), to, force, ..Default::default() };
    within(node.records().trim(request)).await.map(Response::into_inner)
}

#[tokio::test]
async fn refused_trim_names_the_cursors_and_a_forced_one_ends_their_holds() {
    let (_, node) = start(None).await;
    hold(&node, "replica-7", 2).await;
    assert_eq!(trim(&node, 2, false).await.expect("nothing is held there").start, 2);
    let refused = trim(&node, 3, false).await.expect_err("it is refused");
    let Kind::RecordsHeld(held) = kind(&refused) else { panic!("{refused:?}") };
    assert_eq!(refused.message(), r#"trim would delete held records: "replica-7" (from offset 2)"#);
    let forced = trim(&node, 3, true).await.expect("it is forced");
    assert_eq!((forced.start, forced.ended_holds.len(), held.holds.len()), (3, 1, 1));
    assert_eq!(hold_of(&node, "replica-7").await.state(), State::Trimmed);

    let late = commit(&node, "replica-7", 2, 1_000).await.expect_err("its records are gone");
    let Kind::CursorRefused(late) = kind(&late) else { panic!("{late:?}") };
    assert_eq!(late.reason, Some(Reason::HoldBeforeStart(v1::HoldBeforeStart { start: 3 })));
}

#[tokio::test]
async fn trim_passes_only_holds_that_exceed_the_limit_of_bytes() {
    let (_, node) = start(Some(2 * batch(&["a"]).len() as u64)).await;
    hold(&node, "large", 1).await;
    hold(&node, "small", 2).await;
    let refused = trim(&node, 3, false).await.expect_err("one is within the limit");
    assert!(refused.message().contains("small") && !refused.message().contains("large"), "{refused}");
    assert_eq!(trim(&node, 2, false).await.expect("the other one is not").ended_holds.len(), 1);
    assert_eq!(hold_of(&node, "large").await.state(), State::TooManyBytes);
}

#[tokio::test]
async fn late_release_does_not_end_a_newer_hold() {
    // The node of the other tests would delay the renewal by a minute.
    let node = Node::with_log().await;
    node.append(LOG, batch(&["a", "b"])).await.expect("is appended");
    hold(&node, "a", 1).await;
    let first = hold_of(&node, "a").await.number;
    assert_eq!([release(&node, "a", first).await, release(&node, "a", first).await], [true, false]);
    assert_eq!(hold_of(&node, "a").await.state(), State::Released);
    hold(&node, "a", 1).await;
    let second = hold_of(&node, "a").await.number;
    hold(&node, "a", 1).await;
    assert_eq!([release(&node, "a", first).await, release(&node, "a", second).await], [false, false]);
    trim(&node, 2, false).await.expect_err("it is held");
    let third = hold_of(&node, "a").await.number;
    assert!(release(&node, "a", third).await);

    // A new cursor of the same name does not repeat the numbers.
    let delete = v1::DeleteCursorRequest { log: LOG.to_owned(), cursor: "a".to_owned(), log_id: 0 };
    within(node.cursors().delete_cursor(delete)).await.expect("is deleted");
    hold(&node, "a", 1).await;
    for number in [first, second, third] {
        assert!(!release(&node, "a", number).await, "hold {number}");
    }
    assert!(release(&node, "a", 0).await, "0 means any hold");
}

#[tokio::test]
async fn hold_longer_than_the_limit_is_refused_and_changes_nothing() {
    let (_, node) = start(None).await;
    let refused = commit(&node, "a", 0, TEN_MINUTES + 1).await.expect_err("it is refused");
    let bound = v1::TooLarge { bound: "max_hold_ms".to_owned(), limit: TEN_MINUTES, actual: TEN_MINUTES + 1 };
    assert_eq!((kind(&refused), node.described().await.cursors), (Kind::TooLarge(bound), 0));
}

#[tokio::test]
async fn description_and_metrics_show_the_bytes_of_each_hold() {
    let (_, node) = start(None).await;
    hold(&node, "a", 1).await;
    hold(&node, "b", 3).await;
    let each = u32::try_from(batch(&["a"]).len()).expect("small");
    let described: Vec<u64> = node.described().await.holds.iter().map(|usage| usage.bytes).collect();
    assert_eq!(described, [3 * each, each].map(u64::from));
    let metrics = metrics(&node.environment).await;
    let of_log = |name: &str| metrics[&format!("quipu_log_{name}{{log=\"{LOG}\"}}")];
    let of_cursor = |name: &str| metrics[&format!("quipu_cursor_held_bytes{{log=\"{LOG}\",cursor=\"{name}\"}}")];
    assert_eq!(
        [of_log("holds"), of_log("held_records"), of_log("held_bytes"), of_cursor("a"), of_cursor("b")],
        [2, 3, 3 * each, 3 * each, each].map(f64::from)
    );
}

#[tokio::test]
async fn renewals_share_an_entry_unless_they_hold_more_records() {
    let (_, node) = start(None).await;
    let names: Vec<String> = (0..30).map(|n| format!("replica-{n}")).collect();
    for name in &names {
        hold(&node, name, 1).await;
    }
    let before = node.applied().await;
    let backward = async {
        node.waiting_commands(30).await;
        assert_eq!(node.applied().await, before, "they wait");
        commit(&node, "replica-7", 0, 0).await
    };
    let (renewed, backward) = join(join_all(names.iter().map(|name| commit(&node, name, 2, 0))), backward).await;
    assert!(renewed.iter().all(Result::is_ok) && backward.is_ok(), "{renewed:?} {backward:?}");
    assert_eq!(node.applied().await, before + 1, "one entry has them all");
}

#[tokio::test]
async fn renewal_is_written_before_its_hold_expires() {
    let (clock, node) = start(None).await;
    commit(&node, "short", 1, 10_000).await.expect("it is held at once");
    let passing = async {
        node.waiting_commands(1).await;
        // Half of what the hold had left, and much less than a minute.
        clock.advance(Duration::from_secs(5));
    };
    join(commit(&node, "short", 2, 0), passing).await.0.expect("it is renewed");
    assert_eq!(hold_of(&node, "short").await.state(), State::Active);
}
