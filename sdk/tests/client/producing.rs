//! Tests of producers, against a cluster that fails as scripts say.

use std::time::Duration;

use crate::scripted::{OnAppend, ScriptedCluster, log};
use futures_util::FutureExt;
use quipu_protocol::v1;
use quipu_sdk::{
    Append, AppendError, Client, ClientConfig, ConfigError, Offset, OffsetRange, Producer, ProducerConfig, SendError,
    system,
};

fn producer(client: &Client, config: ProducerConfig) -> Producer {
    client.producer(&log(), config).expect("a good configuration")
}

async fn enqueue(producer: &Producer, value: impl ToString) -> Append {
    producer.enqueue(vec![producer.record(value.to_string())]).await.expect("room")
}

async fn append(producer: &Producer, value: &str) -> Result<OffsetRange, AppendError> {
    producer.append(vec![producer.record(value.to_owned())]).await
}

fn range(start: u64, end: u64) -> OffsetRange {
    OffsetRange::new(Offset::new(start), Offset::new(end))
}

#[tokio::test(start_paused = true)]
async fn appends_are_stored_once_and_in_order_through_leader_changes() {
    let cluster = ScriptedCluster::start(3).await;
    let mut script = vec![OnAppend::Land; 400];
    script[20] = OnAppend::MoveLeader(2);
    script[60] = OnAppend::LandAndBreak;
    script[150] = OnAppend::MoveLeader(3);
    script[200] = OnAppend::Break;
    script[230] = OnAppend::Refuse(v1::Error::outcome_unknown("lost the lead"));
    script[280] = OnAppend::Refuse(v1::Error::overloaded("append_queue_bytes", 1));
    script[350] = OnAppend::MoveLeader(1);
    cluster.on_append(script);

    let producer = producer(&cluster.client(), ProducerConfig::default());
    let mut appends = Vec::new();
    for value in 0..300 {
        appends.push(enqueue(&producer, value).await);
    }
    for (offset, append) in (0..).zip(appends) {
        assert_eq!(append.await.expect("acknowledged"), range(offset, offset + 1));
    }
    let expect: Vec<String> = (0..300).map(|value: i32| value.to_string()).collect();
    assert_eq!(cluster.values().await, expect);
}

#[tokio::test(start_paused = true)]
async fn retry_after_a_lost_answer_is_stored_once() {
    let cluster = ScriptedCluster::start(1).await;
    cluster.on_append([OnAppend::LandAndBreak]);
    let producer = producer(&cluster.client(), ProducerConfig::default());
    assert_eq!(append(&producer, "a").await.expect("acknowledged"), range(0, 1));
    assert_eq!(append(&producer, "b").await.expect("acknowledged"), range(1, 2));
    assert_eq!(cluster.values().await, ["a", "b"]);
    assert_eq!(cluster.appends(), 3, "the first one came twice");
}

#[tokio::test(start_paused = true)]
async fn answers_are_matched_to_appends_in_any_order() {
    let cluster = ScriptedCluster::start(1).await;
    let producer = producer(&cluster.client(), ProducerConfig::default());
    append(&producer, "the node leads").await.expect("acknowledged");
    cluster.on_append([OnAppend::LandAndAnswerLate, OnAppend::LandAndAnswerLate, OnAppend::Land]);
    let appends = [enqueue(&producer, 1).await, enqueue(&producer, 2).await, enqueue(&producer, 3).await];
    for (offset, append) in (1..).zip(appends) {
        assert_eq!(append.await.expect("acknowledged"), range(offset, offset + 1));
    }
    assert_eq!(cluster.appends(), 4);
}

#[tokio::test(start_paused = true)]
async fn refused_batch_fails_alone_and_leaves_no_gap() {
    let cluster = ScriptedCluster::start(1).await;
    let too_large = v1::Error::too_large("max_batch_bytes", 10, 20);
    // The batches after it are out of sequence, as a real log finds them.
    cluster.on_append([OnAppend::Land, OnAppend::Refuse(too_large), OnAppend::Land]);
    let producer = producer(&cluster.client(), ProducerConfig::default());
    let mut appends = Vec::new();
    for value in ["a", "b", "c", "d"] {
        appends.push(enqueue(&producer, value).await);
    }
    let mut outcomes = Vec::new();
    for append in appends {
        outcomes.push(append.await);
    }
    let refused = outcomes.remove(1).expect_err("refused");
    assert!(
        matches!(&refused, AppendError::TooLarge { bound, limit: 10, actual: 20 } if bound == "max_batch_bytes"),
        "{refused}"
    );
    assert!(refused.has_no_side_effects() && !refused.is_retryable());
    for (offset, outcome) in (0..).zip(outcomes) {
        assert_eq!(outcome.expect("acknowledged"), range(offset, offset + 1));
    }
    assert_eq!(cluster.values().await, ["a", "c", "d"]);
}

#[tokio::test(start_paused = true)]
async fn gapless_producer_appends_nothing_after_a_refused_batch() {
    let cluster = ScriptedCluster::start(1).await;
    let too_large = v1::Error::too_large("max_batch_bytes", 10, 20);
    cluster.on_append([OnAppend::Land, OnAppend::Refuse(too_large)]);
    let producer = producer(&cluster.client(), ProducerConfig::default().gapless(true));
    let mut appends = Vec::new();
    for value in ["a", "b", "c", "d"] {
        appends.push(producer.enqueue(vec![producer.record(value)]).await);
    }
    let mut outcomes = Vec::new();
    for append in appends {
        outcomes.push(match append {
            Ok(append) => append.await,
            Err(refused) => Err(refused.into()),
        });
    }
    assert_eq!(outcomes.remove(0).expect("acknowledged"), range(0, 1));
    assert!(matches!(outcomes.remove(0), Err(AppendError::TooLarge { .. })));
    for outcome in outcomes {
        assert!(matches!(outcome, Err(AppendError::NotSent(SendError::EarlierFailure))), "{outcome:?}");
    }
    let after = producer.enqueue(vec![producer.record("e")]).await;
    assert_eq!(after.err(), Some(SendError::EarlierFailure));
    let first = producer.close().await.expect_err("a batch was refused");
    assert!(matches!(first, AppendError::TooLarge { .. }), "{first}");
    assert_eq!(cluster.values().await, ["a"]);
}

#[tokio::test(start_paused = true)]
async fn expired_append_has_an_unknown_outcome_and_is_never_stored_after_later_ones() {
    let cluster = ScriptedCluster::start(1).await;
    cluster.on_append(vec![OnAppend::Hold; 20]);
    let client = Client::new(cluster.client_config().request_timeout(Duration::from_millis(40)), cluster.environment());
    let config = ProducerConfig::default().delivery_timeout(Duration::from_millis(200));
    let producer = producer(&client.expect("a good configuration"), config);
    let unknown = append(&producer, "lost").await.expect_err("no answer");
    assert!(matches!(unknown, AppendError::OutcomeUnknown { .. }), "{unknown}");
    assert!(!unknown.has_no_side_effects() && !unknown.is_retryable());
    assert!(cluster.appends() > 1, "it was tried again");

    cluster.on_append_clear();
    append(&producer, "next").await.expect("acknowledged");
    assert_eq!(cluster.let_stragglers_land().await, 0, "the old epoch is fenced");
    assert_eq!(cluster.values().await, ["next"]);
}

#[tokio::test]
async fn append_that_was_never_sent_has_a_known_outcome() {
    let config = ClientConfig::new([nobody().await]).request_timeout(Duration::from_millis(50));
    let client = Client::new(config, system::environment()).expect("a good configuration");
    let config = ProducerConfig::default().delivery_timeout(Duration::from_millis(100));
    let error = append(&producer(&client, config), "a").await.expect_err("nobody is there");
    assert!(matches!(error, AppendError::Unavailable { .. }), "{error}");
    assert!(error.has_no_side_effects() && error.is_retryable());
}

/// Returns an address without a listener.
async fn nobody() -> String {
    let listener = system::environment().network.listen("127.0.0.1:0").await.expect("a free port");
    listener.local_address().expect("an address").to_string()
}

#[tokio::test(start_paused = true)]
async fn send_waits_while_the_buffer_is_full() {
    let cluster = ScriptedCluster::start(1).await;
    cluster.on_append([OnAppend::LandAndAnswerLate, OnAppend::Land]);
    let config = ProducerConfig::default().buffer_bytes(2_000);
    let producer = producer(&cluster.client(), config);
    let kilobyte = || vec![producer.record(vec![0; 1_000])];
    let first = producer.enqueue(kilobyte()).await.expect("room");
    cluster.until(|cluster| cluster.appends() == 1).await;

    let mut second = Box::pin(producer.enqueue(kilobyte()));
    assert!(second.as_mut().now_or_never().is_none(), "there is room for one");
    // Closing waits for the first batch, and rejects the second one.
    let small = Box::pin(producer.clone().close()).now_or_never();
    assert!(small.is_none(), "the first one is not answered");
    assert_eq!(second.await.err(), Some(SendError::Closed), "a close rejects calls that wait for buffer space");
    drop(first);

    let large = producer.enqueue(vec![producer.record(vec![0; 2_000])]).await.err();
    assert!(matches!(large, Some(SendError::TooLarge { bound: "buffer_bytes", limit: 2_000, .. })), "{large:?}");
}

#[tokio::test(start_paused = true)]
async fn answered_batch_frees_its_buffer_space() {
    let cluster = ScriptedCluster::start(1).await;
    let config = ProducerConfig::default().buffer_bytes(2_000);
    let producer = producer(&cluster.client(), config);
    for offset in 0..20 {
        // Each takes more than half of the buffer, so that they are sent one by one.
        let append = producer.enqueue(vec![producer.record(vec![0; 1_000])]).await.expect("room");
        assert_eq!(append.await.expect("acknowledged"), range(offset, offset + 1));
    }
    assert_eq!(cluster.most_in_flight(), 1);
}

#[tokio::test(start_paused = true)]
async fn number_of_unanswered_batches_is_limited() {
    let cluster = ScriptedCluster::start(1).await;
    let producer = producer(&cluster.client(), ProducerConfig::default().in_flight(4));
    append(&producer, "the node leads").await.expect("acknowledged");
    for _ in 0..10 {
        cluster.on_append([const { OnAppend::LandAndAnswerLate }; 3]);
        cluster.on_append([OnAppend::Land]);
    }
    let mut appends = Vec::new();
    for value in 0..40 {
        appends.push(enqueue(&producer, value).await);
    }
    for append in appends {
        append.await.expect("acknowledged");
    }
    assert_eq!(cluster.most_in_flight(), 4);
}

#[tokio::test(start_paused = true)]
async fn records_are_batched_while_a_request_is_in_flight() {
    let cluster = ScriptedCluster::start(1).await;
    let config = ProducerConfig::default().in_flight(1).batch_records(50);
    let producer = producer(&cluster.client(), config);
    let mut deliveries = Vec::new();
    for value in 0..100 {
        deliveries.push(producer.send(producer.record(value.to_string())).await.expect("room"));
    }
    producer.flush().await.expect("acknowledged");
    for (offset, delivery) in (0..).zip(deliveries) {
        let delivered = delivery.now_or_never().expect("flushed").expect("acknowledged");
        assert_eq!(delivered, Offset::new(offset));
    }
    let expect: Vec<String> = (0..100).map(|value: i32| value.to_string()).collect();
    assert_eq!(cluster.values().await, expect);
    let batches = cluster.batches().await.len();
    assert!((2..=4).contains(&batches), "{batches} batches of at most 50");
}

#[tokio::test(start_paused = true)]
async fn records_share_a_batch_until_the_linger_time_or_a_flush() {
    let cluster = ScriptedCluster::start(1).await;
    let config = ProducerConfig::default().linger(Duration::from_secs(60));
    let producer = producer(&cluster.client(), config);
    let first = producer.send(producer.record("a")).await.expect("room");
    let second = producer.send(producer.record("b")).await.expect("room");
    producer.flush().await.expect("acknowledged");
    assert_eq!(first.await.expect("acknowledged"), Offset::new(0));
    assert_eq!(second.await.expect("acknowledged"), Offset::new(1));
    assert_eq!(cluster.batches().await.len(), 1);
}

#[tokio::test(start_paused = true)]
async fn batch_grows_behind_an_unanswered_one_only_on_a_crowded_stream_and_not_for_long() {
    for (unanswered, pause_ms, sent_behind) in [(500, 0, 1), (512, 0, 0), (512, 250, 1)] {
        let cluster = ScriptedCluster::start(1).await;
        let config = cluster.client_config().request_timeout(Duration::from_secs(3600));
        let client = Client::new(config, cluster.environment()).expect("a good configuration");
        let crowd: Vec<_> = (0..unanswered).map(|_| producer(&client, ProducerConfig::default())).collect();
        append(&crowd[0], "allows several in flight").await.expect("acknowledged");
        cluster.on_append(vec![OnAppend::Hold; unanswered + sent_behind]);
        for member in &crowd {
            drop(enqueue(member, "a").await);
        }
        cluster.until(|cluster| cluster.appends() == 1 + unanswered).await;
        tokio::time::advance(Duration::from_millis(pause_ms)).await;
        drop(crowd[0].send(crowd[0].record("behind")).await.expect("room"));
        let clock = cluster.environment().clock;
        let since = clock.monotonic();
        cluster.until(|cluster| cluster.appends() == 1 + unanswered + sent_behind).await;
        assert!(clock.monotonic() < since + Duration::from_millis(100), "the batch has waited, in paused time");
        let newcomer = producer(&client, ProducerConfig::default());
        newcomer.send(newcomer.record("first")).await.expect("room").await.expect("acknowledged");
        assert_eq!(cluster.appends(), 2 + unanswered + sent_behind);
        // The batch before it is never answered.
        cluster.until(|cluster| cluster.appends() == 3 + unanswered).await;
    }
}

#[tokio::test(start_paused = true)]
async fn flush_reports_the_first_failure_since_the_last_flush() {
    let cluster = ScriptedCluster::start(1).await;
    let refuse = |actual| OnAppend::Refuse(v1::Error::too_large("max_batch_bytes", 10, actual));
    cluster.on_append([OnAppend::Land, refuse(20), refuse(30), OnAppend::Land]);
    let producer = producer(&cluster.client(), ProducerConfig::default().in_flight(1));
    for value in ["a", "b", "c", "d"] {
        drop(enqueue(&producer, value).await);
    }
    assert!(producer.flush().now_or_never().is_none(), "a dropped flush reports nothing");
    let first = producer.flush().await.expect_err("two batches were refused");
    assert!(matches!(first, AppendError::TooLarge { actual: 20, .. }), "{first}");
    assert_eq!(cluster.values().await, ["a", "d"]);
    producer.flush().await.expect("both failures are covered");

    cluster.on_append([refuse(40)]);
    drop(producer.send(producer.record("e")).await.expect("room"));
    let last = producer.close().await.expect_err("the record was refused");
    assert!(matches!(last, AppendError::TooLarge { actual: 40, .. }), "{last}");
}

#[tokio::test(start_paused = true)]
async fn batch_is_sent_after_the_linger_time() {
    let cluster = ScriptedCluster::start(1).await;
    let config = ProducerConfig::default().linger(Duration::from_millis(5));
    let producer = producer(&cluster.client(), config);
    append(&producer, "opens the stream").await.expect("acknowledged");
    let delivery = producer.send(producer.record("a")).await.expect("room");
    assert_eq!(delivery.await.expect("acknowledged"), Offset::new(1));
}

#[tokio::test(start_paused = true)]
async fn append_keeps_its_order_after_records_sent_before() {
    let cluster = ScriptedCluster::start(1).await;
    let config = ProducerConfig::default().linger(Duration::from_secs(60));
    let producer = producer(&cluster.client(), config);
    let sent = producer.send(producer.record("a")).await.expect("room");
    let appended = producer.append(vec![producer.record("b"), producer.record("c")]).await;
    assert_eq!(appended.expect("acknowledged"), range(1, 3));
    assert_eq!(sent.await.expect("acknowledged"), Offset::new(0));
}

#[tokio::test(start_paused = true)]
async fn forgotten_producer_continues_under_a_new_id() {
    let cluster = ScriptedCluster::start(1).await;
    let producer = producer(&cluster.client(), ProducerConfig::default());
    append(&producer, "a").await.expect("acknowledged");
    cluster.forget_producers();
    assert_eq!(append(&producer, "b").await.expect("acknowledged"), range(1, 2));
    assert_eq!(cluster.appends(), 3, "the old id was refused");
    assert_eq!(cluster.values().await, ["a", "b"]);
}

#[tokio::test(start_paused = true)]
async fn fenced_producer_accepts_no_more_records() {
    let cluster = ScriptedCluster::start(1).await;
    let fenced = v1::Error::producer_fenced(quipu_protocol::ProducerId::new(1), quipu_protocol::ProducerEpoch::new(9));
    cluster.on_append([OnAppend::Refuse(fenced)]);
    let producer = producer(&cluster.client(), ProducerConfig::default());
    let error = append(&producer, "a").await.expect_err("fenced");
    assert!(matches!(error, AppendError::Fenced { current_epoch: 9 }), "{error}");
    let error = append(&producer, "b").await.expect_err("fenced");
    assert!(matches!(error, AppendError::NotSent(SendError::Fenced { current_epoch: 9 })), "{error}");
}

#[tokio::test(start_paused = true)]
async fn log_is_unknown_only_if_every_node_says_so() {
    let cluster = ScriptedCluster::start(3).await;
    cluster.lead(3).await;
    cluster.let_nodes_be_behind(&[1, 2]);
    let producer = producer(&cluster.client(), ProducerConfig::default());
    append(&producer, "a").await.expect("the third node knows the log");

    cluster.drop_log().await;
    let error = append(&producer, "b").await.expect_err("it is gone");
    assert!(matches!(&error, AppendError::UnknownLog { log } if *log == crate::scripted::log()), "{error}");
    assert!(error.has_no_side_effects() && !error.is_retryable());
}

#[tokio::test(start_paused = true)]
async fn producer_switches_away_from_a_stalled_leader() {
    let cluster = ScriptedCluster::start(2).await;
    cluster.on_append([OnAppend::Hold, OnAppend::Hold, OnAppend::Land]);
    let producer = producer(&cluster.client(), ProducerConfig::default());
    assert_eq!(append(&producer, "a").await.expect("acknowledged"), range(0, 1));
    assert_eq!(cluster.let_stragglers_land().await, 2, "both are found to be repeats");
    assert_eq!(cluster.values().await, ["a"]);
}

#[tokio::test(start_paused = true)]
async fn without_idempotence_a_lost_answer_is_an_unknown_outcome_and_nothing_is_resent() {
    let cluster = ScriptedCluster::start(1).await;
    cluster.on_append([OnAppend::Refuse(v1::Error::overloaded("append_queue_bytes", 1)), OnAppend::LandAndBreak]);
    let producer = producer(&cluster.client(), ProducerConfig::default().idempotent(false));
    // The first attempt is declined and retried. The answer to the second one is lost.
    let error = append(&producer, "a").await.expect_err("the answer is lost");
    assert!(matches!(error, AppendError::OutcomeUnknown { .. }), "{error}");
    append(&producer, "b").await.expect("acknowledged");
    assert_eq!(cluster.values().await, ["a", "b"]);
}

#[tokio::test(start_paused = true)]
async fn close_waits_for_all_accepted_records() {
    let cluster = ScriptedCluster::start(1).await;
    let producer = producer(&cluster.client(), ProducerConfig::default());
    let clone = producer.clone();
    let delivery = producer.send(producer.record("a")).await.expect("room");
    producer.close().await.expect("acknowledged");
    assert_eq!(delivery.now_or_never().expect("answered").expect("acknowledged"), Offset::new(0));
    let error = append(&clone, "b").await.expect_err("closed");
    assert!(matches!(error, AppendError::NotSent(SendError::Closed)), "{error}");
}

#[tokio::test(start_paused = true)]
async fn accepted_records_are_sent_after_the_producer_is_dropped() {
    let cluster = ScriptedCluster::start(1).await;
    let producer = producer(&cluster.client(), ProducerConfig::default());
    let append = enqueue(&producer, "a").await;
    drop(producer);
    assert_eq!(append.await.expect("acknowledged"), range(0, 1));
}

#[tokio::test(start_paused = true)]
async fn empty_append_is_refused() {
    let cluster = ScriptedCluster::start(1).await;
    let error = producer(&cluster.client(), ProducerConfig::default()).append(Vec::new()).await.expect_err("empty");
    assert!(matches!(error, AppendError::NotSent(SendError::Empty)), "{error}");
}

#[tokio::test(start_paused = true)]
async fn configuration_beyond_a_limit_is_refused() {
    let cluster = ScriptedCluster::start(1).await;
    let refused = |config, field| match cluster.client().producer(&log(), config).err() {
        Some(ConfigError::OutOfBounds { field: found, .. } | ConfigError::TooShort { field: found, .. }) => {
            assert_eq!(found, field);
        }
        other => panic!("{field}: {other:?}"),
    };
    let config = ProducerConfig::default;
    refused(config().in_flight(65), "in_flight");
    refused(config().in_flight(0), "in_flight");
    refused(config().batch_bytes(100), "batch_bytes");
    refused(config().batch_records(0), "batch_records");
    refused(config().buffer_bytes(1), "buffer_bytes");
    refused(config().delivery_timeout(Duration::ZERO), "delivery_timeout");
    let lingers = config().linger(Duration::from_secs(120));
    let error = cluster.client().producer(&log(), lingers).err();
    assert!(matches!(error, Some(ConfigError::LingerTooLong { .. })), "{error:?}");
    let error = cluster.client().producer(&log(), config().gapless(true).idempotent(false)).err();
    assert_eq!(error, Some(ConfigError::GaplessWithoutIdempotence));
}

#[tokio::test(start_paused = true)]
async fn producer_of_a_deleted_log_never_reaches_a_new_log_of_the_same_name() {
    for idempotent in [true, false] {
        let cluster = ScriptedCluster::start(3).await;
        let config = ProducerConfig::default().idempotent(idempotent);
        let producer = cluster.client().producer(&log(), config).expect("a good configuration");
        producer.append(vec![producer.record("old")]).await.expect("lands");
        cluster.replace_log().await;
        for _ in 0..2 {
            let error = producer.append(vec![producer.record("late")]).await.expect_err("the log is gone");
            assert!(matches!(&error, AppendError::UnknownLog { log: gone } if *gone == log()), "{error}");
            assert!(error.has_no_side_effects());
        }
        assert_eq!(cluster.values().await, Vec::<String>::new(), "idempotent: {idempotent}");
        let other = cluster.client().producer(&log(), ProducerConfig::default()).expect("a good configuration");
        other.append(vec![other.record("new")]).await.expect("the new log takes it");
    }
}

#[tokio::test(start_paused = true)]
async fn producer_stays_with_the_log_that_existed_when_it_got_its_id() {
    let cluster = ScriptedCluster::start(3).await;
    // No append succeeds before the log is replaced.
    cluster.on_append(std::iter::repeat_n(OnAppend::Break, 1_000));
    let producer = cluster.client().producer(&log(), ProducerConfig::default()).expect("a good configuration");
    let pending = producer.enqueue(vec![producer.record("old")]).await.expect("taken");
    cluster.until(|cluster| cluster.appends() > 0).await;
    cluster.replace_log().await;
    cluster.on_append_clear();
    pending.await.expect_err("the log that it was for is gone");
    assert_eq!(cluster.values().await, Vec::<String>::new());
}

#[tokio::test(start_paused = true)]
async fn producer_finds_the_successor_of_a_silent_leader_before_its_timeout() {
    let cluster = ScriptedCluster::start(3).await;
    // Longer than the time after which an append fails.
    let config = cluster.client_config().request_timeout(Duration::from_secs(3600));
    let client = Client::new(config, cluster.environment()).expect("a good configuration");
    let producer = producer(&client, ProducerConfig::default());
    append(&producer, "a").await.expect("the leader is found");
    let before = cluster.appends();
    cluster.on_append([OnAppend::Hold]);
    let unanswered = enqueue(&producer, "b").await;
    cluster.until(|cluster| cluster.appends() > before).await;

    cluster.lead(3).await;
    assert_eq!(unanswered.await.expect("acknowledged"), range(1, 2));
    cluster.let_stragglers_land().await;
    assert_eq!(cluster.values().await, ["a", "b"]);
}
