//! Cursors: commits, claims, refusals, commits that appends carry, and the small number of entries
//! that they need.

use std::time::Duration;

use bytes::Bytes;
use futures_util::future::join_all;
use quipu_protocol::batch::{Producer, with_producer};
use quipu_protocol::v1::backups_client::BackupsClient;
use quipu_protocol::v1::cursor_commit::{Expected, NoPosition};
use quipu_protocol::v1::cursor_refused::Reason;
use quipu_protocol::v1::cursors_client::CursorsClient;
use quipu_protocol::v1::error::Kind;
use quipu_protocol::{ProducerEpoch, ProducerId, Sequence, v1};
use tonic::Status;

use crate::batches::batch;
use crate::http::metrics;
use crate::node::{LOG, Node, config_with, environment_with_clock, kind, within};

fn to(cursor: &str, position: u64) -> v1::CursorCommit {
    v1::CursorCommit { cursor: cursor.to_owned(), position, ..v1::CursorCommit::default() }
}

fn commit(commit: v1::CursorCommit) -> v1::CommitCursorRequest {
    v1::CommitCursorRequest { log: LOG.to_owned(), commit: Some(commit), request_id: 0, log_id: 0 }
}

fn refused(cursor: &str, reason: Reason) -> Kind {
    Kind::CursorRefused(v1::CursorRefused { cursor: cursor.to_owned(), reason: Some(reason) })
}

/// A node on which cursors never wait for others.
async fn prompt() -> Node {
    Node::with_log_as(config_with(1, &[("log.cursor_commit_interval_ms", 0)])).await
}

impl Node {
    pub(crate) fn cursors(&self) -> CursorsClient {
        CursorsClient::new(self.channel())
    }

    async fn commits(&self, asked: v1::CursorCommit) -> Result<(), Status> {
        within(self.cursors().commit_cursor(commit(asked))).await.map(|_| ())
    }

    async fn claims(&self, cursor: &str, generation: u64) -> Result<Option<u64>, Status> {
        let (log, cursor) = (LOG.to_owned(), cursor.to_owned());
        let request = v1::ClaimCursorRequest { log, cursor, generation, log_id: 0 };
        let claimed = within(self.cursors().claim_cursor(request)).await?.into_inner().cursor.expect("a cursor");
        assert_eq!(claimed.generation, generation);
        Ok(claimed.position)
    }

    async fn cursor(&self, cursor: &str) -> Option<v1::Cursor> {
        let request = v1::GetCursorRequest { log: LOG.to_owned(), cursor: cursor.to_owned(), log_id: 0 };
        within(self.cursors().get_cursor(request)).await.expect("is answered").into_inner().cursor
    }

    async fn position(&self, cursor: &str) -> Option<u64> {
        self.cursor(cursor).await?.position
    }

    async fn deletes(&self, cursor: &str) -> bool {
        let request = v1::DeleteCursorRequest { log: LOG.to_owned(), cursor: cursor.to_owned(), log_id: 0 };
        within(self.cursors().delete_cursor(request)).await.expect("is deleted").into_inner().deleted
    }

    async fn lists(&self, prefix: &str, after: &str, limit: u32) -> (Vec<String>, bool) {
        let (log, prefix, after) = (LOG.to_owned(), prefix.to_owned(), after.to_owned());
        let request = v1::ListCursorsRequest { log, after, limit, prefix, log_id: 0 };
        let listed = within(self.cursors().list_cursors(request)).await.expect("is listed").into_inner();
        (listed.cursors.into_iter().map(|cursor| cursor.name).collect(), listed.more)
    }
}

fn carrying(batch: Bytes, cursors: Vec<v1::CursorCommit>) -> v1::AppendRequest {
    let cursors = v1::CarriedCommits::encoded(cursors);
    v1::AppendRequest { log: LOG.to_owned(), batch, cursors, ..v1::AppendRequest::default() }
}

#[tokio::test]
async fn cursor_has_the_committed_position_and_metadata() {
    let node = prompt().await;
    node.append(LOG, batch(&["a", "b", "c"])).await.expect("is appended");
    assert_eq!(node.cursor("c").await, None);
    let metadata = Bytes::from_static(b"mine");
    let full = v1::CursorCommit { metadata: metadata.clone(), generation: 3, ..to("c", 2) };
    node.commits(full).await.expect("is committed");
    let cursor = node.cursor("c").await.expect("it is there");
    assert_eq!((cursor.position, cursor.generation, cursor.of), (Some(2), 3, 0));
    assert!(cursor.metadata == metadata && cursor.committed_at > 1_700_000_000_000, "{cursor:?}");
    node.commits(v1::CursorCommit { generation: 3, ..to("c", 0) }).await.expect("it may go back");
    assert_eq!(node.position("c").await, Some(0));
    assert!(node.deletes("c").await);
    assert!(!node.deletes("c").await);
    assert_eq!(node.cursor("c").await, None);
}

#[tokio::test]
async fn each_refused_cursor_command_names_the_reason_and_changes_nothing() {
    let node = prompt().await;
    node.append(LOG, batch(&["a", "b"])).await.expect("is appended");
    node.commits(v1::CursorCommit { generation: 2, ..to("c", 1) }).await.expect("is committed");
    let id = node.described().await.log.expect("a log").id;

    let why = async |asked| kind(&node.commits(asked).await.expect_err("is refused"));
    let fenced = refused("c", Reason::Fenced(v1::CursorFenced { generation: 2 }));
    assert_eq!(why(v1::CursorCommit { generation: 1, ..to("c", 2) }).await, fenced);
    assert_eq!(kind(&node.claims("c", 1).await.expect_err("is refused")), fenced);
    let beyond = |cursor| refused(cursor, Reason::BeyondEnd(v1::CursorBeyondEnd { end: 2 }));
    assert_eq!(why(v1::CursorCommit { generation: 2, ..to("c", 3) }).await, beyond("c"));
    assert_eq!(why(to("other", u64::MAX)).await, beyond("other"));
    // The log's own id has the same meaning as 0.
    assert_eq!(why(v1::CursorCommit { of: id, ..to("other", 3) }).await, beyond("other"));
    let mismatch = refused("c", Reason::Mismatch(v1::CursorMismatch { position: Some(1), of: 0 }));
    let expected = Some(Expected::PositionIs(0));
    assert_eq!(why(v1::CursorCommit { generation: 2, expected, ..to("c", 2) }).await, mismatch);
    let expected = Some(Expected::NoPosition(NoPosition {}));
    assert_eq!(why(v1::CursorCommit { generation: 2, expected, ..to("c", 2) }).await, mismatch);

    let field = |kind: Kind| match kind {
        Kind::InvalidArgument(invalid) => invalid.field,
        Kind::TooLarge(large) => large.bound,
        other => panic!("{other:?}"),
    };
    assert_eq!(field(why(to("", 0)).await), "cursor");
    assert_eq!(field(why(to(&"x".repeat(256), 0)).await), "cursor");
    assert_eq!(field(why(to("a\n", 0)).await), "cursor");
    let metadata = Bytes::from(vec![0; 1_025]);
    assert_eq!(field(why(v1::CursorCommit { metadata, ..to("c", 0) }).await), "max_cursor_metadata_bytes");
    assert_eq!((node.position("c").await, node.lists("", "", 0).await.0.len()), (Some(1), 1));
}

#[tokio::test]
async fn claim_fences_the_former_owner_of_a_cursor() {
    let node = prompt().await;
    assert_eq!(node.claims("c", 1).await.expect("is claimed"), None);
    node.commits(v1::CursorCommit { generation: 1, ..to("c", 0) }).await.expect("is committed");
    assert_eq!(node.claims("c", 2).await.expect("is claimed"), Some(0));
    assert_eq!(node.claims("c", 2).await.expect("may be repeated"), Some(0));
    node.commits(v1::CursorCommit { generation: 1, ..to("c", 0) }).await.expect_err("is fenced");
}

#[tokio::test]
async fn repeated_commit_of_a_cursor_changes_nothing_more() {
    let node = prompt().await;
    node.append(LOG, batch(&["a", "b"])).await.expect("is appended");
    let expected = Some(Expected::NoPosition(NoPosition {}));
    let first = v1::CommitCursorRequest { request_id: 77, ..commit(v1::CursorCommit { expected, ..to("c", 1) }) };
    for _ in 0..2 {
        within(node.cursors().commit_cursor(first.clone())).await.expect("it is done");
    }
    node.commits(to("c", 2)).await.expect("is committed");
    within(node.cursors().commit_cursor(first)).await.expect("it was done");
    assert_eq!(node.position("c").await, Some(2));
}

#[tokio::test]
async fn cursors_are_listed_by_name_in_pages() {
    let node = prompt().await;
    for name in ["b", "a/1", "a/3", "a/2"] {
        node.commits(to(name, 0)).await.expect("is committed");
    }
    let names = |names: &[&str]| names.iter().map(ToString::to_string).collect::<Vec<_>>();
    assert_eq!(node.lists("", "", 0).await, (names(&["a/1", "a/2", "a/3", "b"]), false));
    assert_eq!(node.lists("a/", "", 2).await, (names(&["a/1", "a/2"]), true));
    assert_eq!(node.lists("a/", "a/2", 2).await, (names(&["a/3"]), false));
}

#[tokio::test]
async fn append_and_its_cursor_commits_are_stored_together_and_once_or_not_at_all() {
    let node = Node::with_log().await;
    let allocated = within(node.cluster().allocate_producer(v1::AllocateProducerRequest::default())).await;
    let id = ProducerId::new(allocated.expect("a producer id").into_inner().producer_id);
    let producer = |sequence| {
        let (epoch, sequence) = (ProducerEpoch::new(0), Sequence::new(sequence));
        Some(Producer { id, epoch, sequence })
    };
    let stamped = |sequence| with_producer(batch(&["a"]), producer(sequence));
    let from = |expected| v1::CursorCommit { expected: Some(expected), of: 99, ..to("in", 10) };
    let first = carrying(stamped(0), vec![from(Expected::NoPosition(NoPosition {}))]);
    node.append_as(first.clone()).await.expect("lands");
    assert_eq!(node.position("in").await, Some(10));
    let second = v1::CursorCommit { position: 20, ..from(Expected::PositionIs(10)) };
    node.append_as(carrying(stamped(1), vec![second.clone()])).await.expect("lands");
    let again = node.append_as(first).await.expect("had landed");
    assert!(again.duplicate && again.end == 1, "{again:?}");
    assert_eq!(node.position("in").await, Some(20), "a repeat commits nothing again");

    let error = node.append_as(carrying(stamped(2), vec![to("other", 0), second])).await.expect_err("is refused");
    let mismatch = Reason::Mismatch(v1::CursorMismatch { position: Some(20), of: 99 });
    assert_eq!(kind(&error), refused("in", mismatch));
    assert_eq!((node.end().await, node.position("other").await), (2, None));
    let gap = node.append_as(carrying(stamped(7), vec![to("other", 1)])).await.expect_err("leaves a gap");
    assert!(matches!(kind(&gap), Kind::OutOfSequence(_)), "{gap:?}");
    assert_eq!(node.position("other").await, None, "a batch that is refused for its sequence commits nothing");
    node.append_as(carrying(stamped(2), vec![to("other", 3)])).await.expect("the sequence is free, and 3 its end");
    assert_eq!(node.position("other").await, Some(3));

    let twice = node.append_as(carrying(batch(&["a"]), vec![to("x", 0), to("x", 1)])).await.expect_err("is refused");
    assert!(matches!(kind(&twice), Kind::InvalidArgument(invalid) if invalid.field == "cursors"));
    let many = (0..17).map(|n| to(&n.to_string(), 0)).collect();
    let many = node.append_as(carrying(batch(&["a"]), many)).await.expect_err("is refused");
    assert!(matches!(kind(&many), Kind::TooLarge(large) if large.bound == "max_carried_commits"));
    // So many bytes are not even decoded.
    let much = v1::AppendRequest { cursors: vec![0; 1 << 20].into(), ..carrying(batch(&["a"]), Vec::new()) };
    let much = node.append_as(much).await.expect_err("is refused");
    assert!(matches!(kind(&much), Kind::TooLarge(large) if large.bound == "max_carried_bytes"));
    let senseless = v1::AppendRequest { cursors: vec![0xff; 9].into(), ..carrying(batch(&["a"]), Vec::new()) };
    let senseless = node.append_as(senseless).await.expect_err("is refused");
    assert!(matches!(kind(&senseless), Kind::InvalidArgument(invalid) if invalid.field == "cursors"));
    assert_eq!(node.end().await, 3);
}

#[tokio::test]
async fn waiting_commits_share_entries_with_each_other_and_with_appends() {
    let node = Node::with_log_as(config_with(1, &[("log.cursor_commit_interval_ms", 60_000)])).await;
    let before = node.applied().await;
    node.commits(to("first", 0)).await.expect("it goes at once");
    assert_eq!(node.applied().await, before + 1);

    // The others wait for a minute, or for an append.
    let waiting = async {
        let names: Vec<String> = (0..50).map(|n| n.to_string()).collect();
        join_all(names.iter().map(|name| node.commits(to(name, 0)))).await
    };
    let appending = async {
        node.waiting_commands(50).await;
        assert_eq!(node.applied().await, before + 1, "they wait");
        node.append(LOG, batch(&["a"])).await.expect("is appended")
    };
    let (committed, _) = tokio::join!(waiting, appending);
    assert!(committed.iter().all(Result::is_ok), "{committed:?}");
    assert_eq!(node.applied().await, before + 2, "one entry has them all");
    let described = node.described().await;
    assert_eq!(described.cursors, 51);
    assert!(described.cursor_bytes > 51 * 64 && described.cursor_entry_bytes > 0, "{described:?}");
}

#[tokio::test]
async fn commit_interval_of_a_log_overrides_that_of_its_node() {
    let node = Node::start_as(config_with(1, &[("log.cursor_commit_interval_ms", 60_000)])).await;
    let node = node.having(v1::LogConfig { cursor_commit_interval_ms: Some(1), ..v1::LogConfig::default() }).await;
    // With the node's interval, these would take minutes.
    within(async {
        for cursor in ["a", "b", "c", "d"] {
            node.commits(to(cursor, 0)).await.expect("is committed");
        }
    })
    .await;
}

#[tokio::test]
async fn metrics_contain_the_lag_of_a_limited_number_of_cursors() {
    let settings = [("log.cursor_commit_interval_ms", 0), ("server.metrics_cursors", 2)];
    let node = Node::with_log_as(config_with(1, &settings)).await;
    node.append(LOG, batch(&["a", "b", "c"])).await.expect("is appended");
    // One cursor has a position in a log without a replica here, and there is one more than is
    // shown.
    for commit in [to("a", 1), v1::CursorCommit { of: 99, ..to("b", 1) }, to("c", 3), to("d", 0)] {
        node.commits(commit).await.expect("is committed");
    }
    let metrics = metrics(&node.environment).await;
    let lag = |cursor| metrics.get(&format!("quipu_cursor_lag_records{{log=\"{LOG}\",cursor=\"{cursor}\"}}")).copied();
    assert_eq!([lag("a"), lag("b"), lag("c"), lag("d")], [Some(2.0), None, Some(0.0), None], "{metrics:?}");
    assert_eq!(metrics["quipu_cursors_not_shown"], 1.0);
}

#[tokio::test]
async fn metrics_contain_the_cursors_of_sleeping_logs_without_series_of_their_own() {
    let settings = [("log.cursor_commit_interval_ms", 0), ("server.metrics_logs", 0), ("raft.sleep_after_ms", 100)];
    let node = Node::with_log_as(config_with(1, &settings)).await;
    node.append(LOG, batch(&["a", "b", "c"])).await.expect("is appended");
    node.commits(to("a", 1)).await.expect("is committed");
    let lag = format!("quipu_cursor_lag_records{{log=\"{LOG}\",cursor=\"a\"}}");
    within(async {
        loop {
            let metrics = metrics(&node.environment).await;
            if metrics["quipu_replicas_asleep"] == 1.0 && metrics.get(&lag) == Some(&2.0) {
                break;
            }
        }
    })
    .await;
}

#[tokio::test]
async fn log_has_a_maximum_number_of_cursors() {
    let node = prompt().await;
    let most = 1_000;
    for n in 0..most / 16 + 1 {
        let commits = (n * 16..(most).min(n * 16 + 16)).map(|n| to(&n.to_string(), 0)).collect();
        node.append_as(carrying(batch(&["a"]), commits)).await.expect("lands");
    }
    let full = kind(&node.commits(to("one more", 0)).await.expect_err("is refused"));
    assert_eq!(full, refused("one more", Reason::TooMany(v1::TooManyCursors { limit: most })));
    let carried = node.append_as(carrying(batch(&["a"]), vec![to("one more", 0)])).await.expect_err("is refused");
    assert_eq!(kind(&carried), full);
    node.commits(to("7", 1)).await.expect("those that are there move on");
}

#[tokio::test]
async fn cursor_without_commits_expires() {
    let settings = [("log.cursor_commit_interval_ms", 0)];
    let (clock, environment) = environment_with_clock();
    let node = Node::start_in(environment, config_with(1, &settings)).await;
    let config = v1::LogConfig { cursor_expiry_ms: Some(200), ..v1::LogConfig::default() };
    let node = node.having(config).await;
    node.commits(to("old", 0)).await.expect("is committed");
    clock.advance(Duration::from_millis(300));
    node.append(LOG, batch(&["a"])).await.expect("is appended");
    assert_eq!(node.cursor("old").await, None);
    // With the changed configuration, it is kept for ever.
    let change = v1::LogAlteration { cursor_expiry_ms: Some(Some(0)), ..v1::LogAlteration::default() };
    let request = v1::AlterLogRequest { name: LOG.to_owned(), change: Some(change), id: 0 };
    within(node.cluster().alter_log(request)).await.expect("is altered");
    node.commits(to("old", 0)).await.expect("is committed");
    clock.advance(Duration::from_millis(300));
    node.append(LOG, batch(&["a"])).await.expect("is appended");
    assert_eq!(node.position("old").await, Some(0));
}

#[tokio::test]
async fn export_after_a_cut_has_the_earlier_cursors_except_carried_ones() {
    let (clock, environment) = environment_with_clock();
    let node = Node::start_in(environment, config_with(1, &[("log.cursor_commit_interval_ms", 0)])).await;
    node.create(LOG, v1::LogConfig::default()).await.expect("is created");
    let export = async |earlier_state| {
        let request = v1::ExportLogRequest { log: LOG.to_owned(), earlier_state, ..Default::default() };
        BackupsClient::new(node.channel()).export_log(request).await.expect("is exported").into_inner()
    };
    node.append(LOG, batch(&["a", "b"])).await.expect("is appended");
    node.commits(to("plain", 1)).await.expect("is committed");
    node.commits(to("carried", 1)).await.expect("is committed");
    let before = export(None).await;

    clock.advance(Duration::from_secs(1));
    node.commits(to("plain", 2)).await.expect("is committed");
    node.commits(to("new", 2)).await.expect("is committed");
    node.append_as(carrying(batch(&["c"]), vec![to("carried", 2)])).await.expect("is appended");
    let after = export(Some(before.state)).await;

    let [carried, plain] = &after.cursors[..] else { panic!("{:?}", after.cursors) };
    assert!(carried.name == "carried" && carried.committed_at > before.cursors[0].committed_at);
    assert_eq!(*plain, before.cursors[1]);
}
