//! Tests of readers, against a cluster that fails as scripts say.

use std::sync::Arc;
use std::time::Duration;

use crate::scripted::{OnRead, ScriptedCluster, log, text};
use futures_util::{FutureExt, TryStreamExt};
use quipu_fakes::Gateway;
use quipu_protocol::v1;
use quipu_sdk::{
    Client, Consistency, Environment, NodeId, Offset, OffsetAt, OnTrimmed, ReadError, ReadFrom, Reader, ReaderConfig,
    RequestError, Timestamp,
};

#[tokio::test(start_paused = true)]
async fn error_of_a_requested_replica_that_is_behind_or_too_old_has_both_values() {
    let cluster = filled(3).await;
    let client = cluster.client();
    let barrier = client.barrier(&log()).await.expect("a barrier");
    assert_eq!(barrier.end, Offset::new(10));
    let config = ReaderConfig::default().node(NodeId::new(2)).after(barrier).max_age(Duration::from_millis(500));
    let mut chosen = reader(&client, config);
    cluster.on_read([OnRead::Refuse(v1::Error::not_yet_applied(NodeId::new(2), Offset::new(10), Offset::new(7)))]);
    let error = chosen.next().await.expect_err("it is behind");
    assert!(matches!(error, ReadError::NotYetApplied { at_least, end, .. } if (at_least.get(), end.get()) == (10, 7)));
    assert!(error.is_retryable());
    let stale = v1::TooStale { node: 2, max_age_ms: 500, age_ms: Some(700), end: 7, leader_end: 10 };
    cluster.on_read([OnRead::Refuse(v1::Error::too_stale(stale))]);
    let error = chosen.next().await.expect_err("it is too old");
    let figures = (Duration::from_millis(500), Some(Duration::from_millis(700)), Offset::new(7), Offset::new(10));
    assert!(matches!(
        error,
        ReadError::TooStale { max_age, age, end, leader_end, .. } if (max_age, age, end, leader_end) == figures
    ));
    // It catches up.
    assert_eq!(read_all(chosen).await.expect("readable"), ALL);
}

#[tokio::test(start_paused = true)]
async fn reader_leaves_a_replica_that_is_behind_a_barrier_or_too_old() {
    let cluster = filled(3).await;
    let client = cluster.client();
    let after = Some(client.barrier(&log()).await.expect("a barrier"));
    cluster.on_read([OnRead::Refuse(v1::Error::not_yet_applied(NodeId::new(2), Offset::new(10), Offset::new(7)))]);
    cluster.on_read([OnRead::Refuse(v1::Error::too_stale(v1::TooStale::default()))]);
    let config = ReaderConfig::default().consistency(Consistency::Local).after(after);
    assert_eq!(read_all(reader(&client, config)).await.expect("readable"), ALL);
}

#[tokio::test(start_paused = true)]
async fn invalid_options_of_a_read_are_refused_before_any_request() {
    let cluster = filled(1).await;
    let client = cluster.client();
    let refused = |config| client.reader(&log(), config).expect_err("it is refused").to_string();
    let age = ReaderConfig::default().max_age(Duration::from_secs(1));
    assert!(refused(age).starts_with("max_age is for local reads"));
    let wait = ReaderConfig::default().after_wait(Duration::from_secs(61));
    assert_eq!(refused(wait), "after_wait is 61s; it has to be at most 60s");
}

fn reader(client: &Client, config: ReaderConfig) -> Reader {
    client.reader(&log(), config).expect("a good configuration")
}

async fn read_all(reader: Reader) -> Result<Vec<String>, ReadError> {
    reader.into_stream().map_ok(|record| text(record.value)).try_collect().await
}

async fn next(reader: &mut Reader) -> (u64, String) {
    let record = reader.next().await.expect("readable").expect("a record");
    (record.offset.get(), text(record.value))
}

async fn filled(nodes: u64) -> ScriptedCluster {
    let cluster = ScriptedCluster::start(nodes).await;
    for batch in [&["a", "b", "c"][..], &["d"], &["e", "f"], &["g", "h", "i", "j"]] {
        cluster.fill(batch).await;
    }
    cluster
}

const ALL: [&str; 10] = ["a", "b", "c", "d", "e", "f", "g", "h", "i", "j"];

#[tokio::test(start_paused = true)]
async fn every_start_and_count_yields_exactly_the_records_between() {
    let cluster = filled(1).await;
    let client = cluster.client();
    for from in 0..=10_usize {
        for count in 0..=11 {
            let config =
                ReaderConfig::default().from(ReadFrom::Offset(Offset::new(from as u64))).max_records(count as u64);
            let read = read_all(reader(&client, config)).await.expect("readable");
            assert_eq!(read, ALL[from..ALL.len().min(from + count)], "{count} from {from}");
        }
    }
    assert_eq!(read_all(reader(&client, ReaderConfig::default())).await.expect("readable"), ALL);
}

#[tokio::test(start_paused = true)]
async fn reader_resumes_at_the_next_offset_after_any_failure() {
    let cluster = filled(3).await;
    cluster.on_read([
        OnRead::BreakAfter(0),
        OnRead::BreakAfter(1),
        OnRead::EndAfter(1),
        OnRead::Refuse(v1::Error::not_leader(None, Vec::new())),
        OnRead::StallAfter(1),
        OnRead::Refuse(v1::Error::unavailable("an election")),
    ]);
    assert_eq!(read_all(reader(&cluster.client(), ReaderConfig::default())).await.expect("readable"), ALL);
    let offsets: Vec<_> = cluster.reads().into_iter().map(|(_, request)| request.from).collect();
    let at = |offset| Some(v1::read_request::From::Offset(offset));
    assert_eq!(offsets.last(), Some(&at(6)), "{offsets:?}");
}

#[tokio::test(start_paused = true)]
async fn reader_retries_at_a_node_that_was_overloaded() {
    let cluster = filled(1).await;
    let overloaded = || OnRead::Refuse(v1::Error::overloaded("waiting_client_reads", 8192));
    cluster.on_read([overloaded(), OnRead::BreakAfter(1), overloaded(), overloaded()]);
    assert_eq!(read_all(reader(&cluster.client(), ReaderConfig::default())).await.expect("readable"), ALL);
}

#[tokio::test(start_paused = true)]
async fn following_reader_gets_later_appends() {
    let cluster = filled(1).await;
    let config = ReaderConfig::default().from(ReadFrom::End).follow(true);
    let mut reader = reader(&cluster.client(), config);
    assert!(reader.next().now_or_never().is_none());
    {
        // The first call determines the end. Then it waits.
        let mut waiting = Box::pin(reader.next());
        let opened = cluster.until(|cluster| !cluster.reads().is_empty());
        tokio::select! {
            biased;
            () = opened => {}
            record = &mut waiting => panic!("there is nothing yet: {record:?}"),
        }
    }
    cluster.fill(&["k", "l"]).await;
    assert_eq!(next(&mut reader).await, (10, "k".to_owned()));
    assert_eq!(next(&mut reader).await, (11, "l".to_owned()));
}

#[tokio::test(start_paused = true)]
async fn end_of_a_bounded_read_does_not_move_after_a_lost_stream() {
    let cluster = filled(1).await;
    let config = ReaderConfig::default().from(ReadFrom::End).follow(true);
    let mut reader = reader(&cluster.client(), config);
    cluster.on_read([OnRead::BreakAfter(0)]);
    {
        let mut waiting = Box::pin(reader.next());
        let reopened = cluster.until(|cluster| cluster.reads().len() == 2);
        tokio::select! {
            biased;
            () = reopened => {}
            record = &mut waiting => panic!("there is nothing yet: {record:?}"),
        }
    }
    cluster.fill(&["k"]).await;
    assert_eq!(next(&mut reader).await, (10, "k".to_owned()));
}

#[tokio::test(start_paused = true)]
async fn cancelled_call_of_a_reader_loses_no_record() {
    let cluster = filled(1).await;
    let mut reader = reader(&cluster.client(), ReaderConfig::default());
    let mut read = Vec::new();
    // Paused time would stand still during the busy loop.
    tokio::time::resume();
    while read.len() < ALL.len() {
        // Each call is given up after its first poll, again and again.
        if let Some(record) = reader.next().now_or_never() {
            read.push(text(record.expect("readable").expect("a record").value));
        }
        tokio::task::yield_now().await;
    }
    assert_eq!(read, ALL);
}

#[tokio::test(start_paused = true)]
async fn offset_outside_of_the_log_is_an_error_with_the_range() {
    let cluster = filled(1).await;
    cluster.trim(4).await;
    let read = async |offset| {
        let config = ReaderConfig::default().from(ReadFrom::Offset(Offset::new(offset)));
        reader(&cluster.client(), config).next().await
    };
    let (four, ten) = (Offset::new(4), Offset::new(10));
    let below = read(3).await.expect_err("trimmed");
    assert!(matches!(below, ReadError::BelowStart { start, .. } if start == four), "{below}");
    let above = read(11).await.expect_err("not there");
    assert!(matches!(above, ReadError::AboveEnd { end, .. } if end == ten), "{above}");
    assert_eq!(read(10).await.expect("the end is a place to read from"), None);
    let first = read(4).await.expect("readable").expect("a record");
    assert_eq!(first.offset, four);
    let from_start = reader(&cluster.client(), ReaderConfig::default()).next().await;
    assert_eq!(from_start.expect("readable"), Some(first));
}

#[tokio::test(start_paused = true)]
async fn gap_between_records_is_an_error() {
    let cluster = filled(1).await;
    cluster.on_read([OnRead::SkipAfter(1)]);
    let error = read_all(reader(&cluster.client(), ReaderConfig::default())).await.expect_err("a batch is missing");
    let (three, four) = (Offset::new(3), Offset::new(4));
    assert!(
        matches!(error, ReadError::NotContiguous { expected, found, .. } if (expected, found) == (three, four)),
        "{error}"
    );
}

#[tokio::test(start_paused = true)]
async fn damage_in_transit_is_an_error() {
    let cluster = filled(1).await;
    cluster.on_read([OnRead::CorruptAfter(2)]);
    let error = read_all(reader(&cluster.client(), ReaderConfig::default())).await.expect_err("a bit is flipped");
    assert!(matches!(error, ReadError::Corrupt { offset, .. } if offset == Offset::new(4)), "{error}");
}

#[tokio::test(start_paused = true)]
async fn only_the_requested_node_is_asked() {
    let cluster = filled(3).await;
    let config = |node| ReaderConfig::default().node(NodeId::new(node));
    assert_eq!(read_all(reader(&cluster.client(), config(3))).await.expect("readable"), ALL);
    for (node, request) in cluster.reads() {
        assert_eq!((node, request.consistency()), (3, v1::Consistency::Local));
    }
    let error = reader(&cluster.client(), config(9)).next().await.expect_err("there are three");
    assert!(matches!(error, ReadError::UnknownNode { node } if node == NodeId::new(9)), "{error}");

    let peers = vec![v1::Peer { node: 1, address: cluster.addresses[0].clone() }];
    cluster.on_read([OnRead::Refuse(v1::Error::no_such_replica(NodeId::new(2), peers))]);
    let error = reader(&cluster.client(), config(2)).next().await.expect_err("it has no copy");
    assert!(matches!(&error, ReadError::NoSuchReplica { replicas, .. } if *replicas == [NodeId::new(1)]), "{error}");
}

#[tokio::test(start_paused = true)]
async fn linearizable_read_uses_the_leader_and_a_local_one_any_replica() {
    let cluster = filled(3).await;
    cluster.lead(2).await;
    let client = cluster.client();
    assert_eq!(read_all(reader(&client, ReaderConfig::default())).await.expect("readable"), ALL);
    assert_eq!(cluster.reads().last().map(|(node, _)| *node), Some(2));
    let config = ReaderConfig::default().consistency(Consistency::Local);
    assert_eq!(read_all(reader(&client, config)).await.expect("readable"), ALL);
}

#[tokio::test(start_paused = true)]
async fn reader_waits_for_its_replica_once_it_has_begun() {
    let cluster = filled(1).await;
    let range = |end| quipu_sdk::OffsetRange::new(Offset::ZERO, Offset::new(end));
    let behind = v1::Error::out_of_range(Offset::new(4), range(2));
    cluster.on_read([OnRead::BreakAfter(2), OnRead::Refuse(behind)]);
    assert_eq!(read_all(reader(&cluster.client(), ReaderConfig::default())).await.expect("readable"), ALL);
}

#[tokio::test(start_paused = true)]
async fn reader_continues_after_an_error_if_it_is_called_again() {
    let cluster = filled(1).await;
    cluster.on_read(std::iter::once(OnRead::BreakAfter(1)).chain(unavailable().take(200)));
    let config = cluster.client_config().retry_timeout(Duration::from_millis(20));
    let client = Client::new(config, cluster.environment()).expect("a good configuration");
    let mut reader = reader(&client, ReaderConfig::default());
    let mut read = Vec::new();
    let mut failures = 0;
    while read.len() < ALL.len() {
        match reader.next().await {
            Ok(record) => read.push(text(record.expect("a record").value)),
            Err(error) => {
                assert!(error.is_retryable(), "{error}");
                assert!(
                    matches!(error, ReadError::Request(RequestError::Unavailable { last: Some(_), .. })),
                    "{error}"
                );
                failures += 1;
            }
        }
    }
    assert_eq!(read, ALL);
    assert!(failures > 0);
}

/// Returns a client whose operations give up after one round of attempts.
fn impatient(cluster: &ScriptedCluster) -> Client {
    let config = cluster.client_config().retry_timeout(Duration::ZERO);
    Client::new(config, cluster.environment()).expect("a good configuration")
}

#[tokio::test(start_paused = true)]
async fn following_reader_retries_without_a_time_limit_and_waits_between_attempts() {
    let cluster = filled(1).await;
    cluster.on_read(unavailable().take(10).chain([OnRead::BreakAfter(1)]).chain(unavailable().take(10)));
    let mut reader = reader(&impatient(&cluster), ReaderConfig::default().follow(true));
    let clock = cluster.environment().clock;
    let began = clock.monotonic();
    for value in ALL {
        assert_eq!(next(&mut reader).await.1, value);
    }
    assert!(clock.monotonic() - began >= Duration::from_millis(200), "20 waits of at least 10 ms");
}

#[tokio::test(start_paused = true)]
async fn following_reader_finds_its_start_after_an_outage() {
    for (from, first) in [(ReadFrom::End, "k"), (ReadFrom::Time(Timestamp::new(0)), "a")] {
        let cluster = filled(1).await;
        cluster.fail_lookups(10);
        let mut reader = reader(&impatient(&cluster), ReaderConfig::default().from(from).follow(true));
        let more = async {
            cluster.until(|cluster| !cluster.reads().is_empty()).await;
            cluster.fill(&["k"]).await;
        };
        let ((_, value), ()) = futures_util::future::join(next(&mut reader), more).await;
        assert_eq!(value, first);
    }
}

#[tokio::test(start_paused = true)]
async fn following_reader_reports_that_its_chosen_node_is_too_old() {
    let cluster = filled(1).await;
    let (node, max_age) = (Some(NodeId::new(1)), Some(Duration::from_millis(50)));
    let mut reader = reader(&cluster.client(), ReaderConfig::default().node(node).max_age(max_age).follow(true));
    cluster.on_read([OnRead::Refuse(v1::Error::too_stale(v1::TooStale::default()))]);
    let error = reader.next().await.expect_err("it is too old");
    assert!(matches!(error, ReadError::TooStale { .. }), "{error}");
    assert_eq!(next(&mut reader).await, (0, "a".to_owned()));
}

#[tokio::test(start_paused = true)]
async fn reader_knows_the_end_of_the_log_from_its_responses() {
    let cluster = filled(1).await;
    let mut reader = reader(&cluster.client(), ReaderConfig::default().follow(true));
    assert_eq!(reader.end(), None);
    for _ in ALL {
        next(&mut reader).await;
        assert_eq!(reader.end(), Some(Offset::new(10)));
    }
    cluster.fill(&["k", "l"]).await;
    next(&mut reader).await;
    assert_eq!(reader.end(), Some(Offset::new(12)));
}

fn unavailable() -> impl Iterator<Item = OnRead> {
    std::iter::repeat_with(|| OnRead::Refuse(v1::Error::unavailable("an election")))
}

#[tokio::test(start_paused = true)]
async fn first_read_fails_if_the_log_does_not_exist() {
    let cluster = ScriptedCluster::start(2).await;
    cluster.drop_log().await;
    let error = reader(&cluster.client(), ReaderConfig::default()).next().await.expect_err("it is gone");
    assert!(matches!(&error, ReadError::UnknownLog { log } if *log == crate::scripted::log()), "{error}");
}

#[tokio::test(start_paused = true)]
async fn following_reader_detects_a_dead_connection() {
    let cluster = filled(1).await;
    let gateway = Arc::new(Gateway::to(cluster.environment().network));
    let environment = Environment { network: gateway.clone(), ..cluster.environment() };
    let config = cluster.client_config().keep_alive(Duration::from_millis(50));
    let client = Client::new(config, environment).expect("a good configuration");
    let config = ReaderConfig::default().follow(true).consistency(Consistency::Local);
    let mut reader = reader(&client, config);
    for value in ALL {
        assert_eq!(next(&mut reader).await.1, value);
    }
    // The open connection transfers nothing any more. A new one works.
    gateway.freeze();
    cluster.fill(&["k"]).await;
    assert_eq!(next(&mut reader).await, (10, "k".to_owned()));
    assert_eq!(cluster.reads().len(), 2, "it has opened another stream");
}

#[tokio::test(start_paused = true)]
async fn reader_of_a_deleted_log_never_reaches_a_new_log_of_the_same_name() {
    for from in [ReadFrom::Start, ReadFrom::End, ReadFrom::Offset(Offset::new(1))] {
        let cluster = ScriptedCluster::start(3).await;
        cluster.fill(&["a"]).await;
        cluster.fill(&["b"]).await;
        let config = ReaderConfig::default().from(from).follow(true);
        let mut reader = cluster.client().reader(&log(), config).expect("a good configuration");
        if from == ReadFrom::End {
            // Its position is known after the first response.
            let next = reader.next();
            let more = async {
                cluster.until(|cluster| !cluster.reads().is_empty()).await;
                cluster.fill(&["c"]).await;
            };
            futures_util::future::join(next, more).await.0.expect("a record").expect("one");
        } else {
            reader.next().await.expect("a record").expect("one");
        }
        cluster.replace_log().await;
        for value in ["x", "y", "z", "w"] {
            cluster.fill(&[value]).await;
        }
        let (mut after, reads) = (Vec::new(), cluster.reads().len());
        let error = loop {
            match reader.next().await {
                Ok(record) => after.push(text(record.expect("it follows").value)),
                Err(error) => break error,
            }
        };
        assert!(matches!(&error, ReadError::UnknownLog { log: gone } if *gone == log()), "{error}");
        assert!(after.iter().all(|value| ["a", "b", "c"].contains(&value.as_str())), "{after:?} after {from:?}");
        assert!(cluster.reads().len() > reads, "it has tried again while the new log existed");
    }
}

#[tokio::test(start_paused = true)]
async fn reader_can_begin_at_the_first_record_of_a_time() {
    let cluster = ScriptedCluster::start(3).await;
    for (timestamp, value) in [(10, "a"), (30, "b"), (20, "c"), (40, "d")] {
        cluster.fill_at(timestamp, &[value]).await;
    }
    for (at, offset, timestamp) in [(5, 0, Some(10)), (20, 1, Some(30)), (31, 3, Some(40)), (41, 4, None)] {
        let found = cluster.client().offset_at(&log(), Timestamp::new(at), Consistency::Linearizable).await;
        let expected = OffsetAt { offset: Offset::new(offset), timestamp: timestamp.map(Timestamp::new) };
        assert_eq!(found.expect("found"), expected);
        let config = ReaderConfig::default().from(ReadFrom::Time(Timestamp::new(at)));
        // The first stream is lost. The position stays.
        cluster.on_read([OnRead::BreakAfter(0)]);
        let mut reader = cluster.client().reader(&log(), config).expect("a good configuration");
        let mut values = Vec::new();
        while let Some(record) = reader.next().await.expect("readable") {
            values.push(text(record.value));
        }
        assert_eq!(values, ["a", "b", "c", "d"][usize::try_from(offset).expect("small")..]);
    }
}

#[tokio::test(start_paused = true)]
async fn reader_handles_trimmed_records_as_configured() {
    let cluster = ScriptedCluster::start(3).await;
    for value in ["a", "b", "c", "d", "e"] {
        cluster.fill(&[value]).await;
    }
    cluster.trim(3).await;
    let read = async |on_trimmed| {
        let from = ReadFrom::Offset(Offset::new(1));
        let config = ReaderConfig::default().from(from).on_trimmed(on_trimmed).max_records(2);
        let mut reader = cluster.client().reader(&log(), config).expect("a good configuration");
        let mut values = Vec::new();
        loop {
            match reader.next().await {
                Ok(Some(record)) => values.push(text(record.value)),
                Ok(None) => return Ok((values, reader.skipped())),
                Err(error) => return Err(error),
            }
        }
    };
    let error = read(OnTrimmed::Fail).await.expect_err("it is gone");
    assert!(
        matches!(error, ReadError::BelowStart { offset, start } if (offset.get(), start.get()) == (1, 3)),
        "{error}"
    );
    assert_eq!(read(OnTrimmed::Start).await.expect("readable"), (vec!["d".to_owned(), "e".to_owned()], 2));
    assert_eq!(read(OnTrimmed::End).await.expect("readable"), (Vec::new(), 4));
}
