//! Writer epochs, conditional appends and resolutions, over the wire.

use std::time::Duration;

use crate::scripted::{OnAppend, ScriptedCluster, log};
use futures_util::FutureExt;
use futures_util::future::join;
use quipu_protocol::v1;
use quipu_sdk::{
    AppendError, AppendId, CheckpointError, Client, Offset, OffsetRange, Producer, ProducerConfig, Resolution,
    TrimError, WriterEpoch, WriterError,
};

fn producer(client: &Client, config: ProducerConfig) -> Producer {
    client.producer(&log(), config).expect("a good configuration")
}

fn under(epoch: WriterEpoch) -> ProducerConfig {
    ProducerConfig::default().writer_epoch(epoch)
}

async fn append(producer: &Producer, value: &str) -> Result<OffsetRange, AppendError> {
    producer.append(vec![producer.record(value.to_owned())]).await
}

fn range(start: u64, end: u64) -> OffsetRange {
    OffsetRange::new(Offset::new(start), Offset::new(end))
}

/// Makes an append that is not answered before its producer gives up. `script` determines whether
/// it is appended.
async fn unanswered(cluster: &ScriptedCluster, client: &Client, script: OnAppend) -> AppendId {
    cluster.on_append(std::iter::once(script).chain(vec![OnAppend::Hold; 1_000]));
    let config = ProducerConfig::default().delivery_timeout(Duration::from_millis(800));
    let outcome = append(&producer(client, config), "in doubt").await;
    cluster.on_append_clear();
    match outcome {
        Err(AppendError::OutcomeUnknown { append: Some(append), .. }) => append,
        other => panic!("{other:?}"),
    }
}

#[tokio::test(start_paused = true)]
async fn acquisition_goes_to_the_leader_and_returns_the_end() {
    let cluster = ScriptedCluster::start(3).await;
    cluster.fill(&["a", "b"]).await;
    cluster.lead(3).await;
    let client = cluster.client();
    let first = client.acquire_writer(&log(), "db-1").await.expect("acquired");
    assert_eq!((first.epoch, first.end), (WriterEpoch::new(1), Offset::new(2)));
    let second = client.acquire_writer(&log(), "db-2").request_id(&[7; 16]).await.expect("acquired");
    assert_eq!(second.epoch, WriterEpoch::new(2), "each call is a request of its own");
    let again = client.acquire_writer(&log(), "db-2").request_id(&[7; 16]).await.expect("acquired before");
    assert_eq!(again, second);
    let writer = client.describe_writer(&log()).await.expect("described");
    assert_eq!((writer.epoch, writer.holder.as_str(), writer.range), (second.epoch, "db-2", range(0, 2)));

    let nowhere = "nowhere".parse().expect("a name");
    let error = client.acquire_writer(&nowhere, "db-1").await.expect_err("there is no such log");
    assert!(matches!(error, WriterError::UnknownLog { .. }), "{error:?}");
}

#[tokio::test(start_paused = true)]
async fn producer_appends_under_its_epoch_until_it_is_fenced() {
    let cluster = ScriptedCluster::start(1).await;
    let client = cluster.client();
    let writer = client.acquire_writer(&log(), "db-1").await.expect("acquired");
    let producer = producer(&client, under(writer.epoch));
    assert_eq!(append(&producer, "a").await.expect("acknowledged"), range(0, 1));
    let current = cluster.acquire_writer("db-2").await;
    for _ in 0..2 {
        match append(&producer, "b").await {
            Err(AppendError::WriterFenced { current: reported, holder }) => {
                assert_eq!((reported.get(), holder.as_str()), (current, "db-2"));
            }
            other => panic!("{other:?}"),
        }
    }
    assert_eq!(cluster.values().await, ["a"]);
}

#[tokio::test(start_paused = true)]
async fn conditional_append_is_stored_at_the_expected_end_only() {
    let cluster = ScriptedCluster::start(1).await;
    let producer = producer(&cluster.client(), ProducerConfig::default());
    let record = |value: &str| vec![producer.record(value.to_owned())];
    // An append whose first answer is lost is acknowledged by the retry.
    cluster.on_append([OnAppend::LandAndBreak]);
    assert_eq!(producer.append_at(Offset::ZERO, record("a")).await.expect("acknowledged"), range(0, 1));
    cluster.fill(&["somebody else's"]).await;
    match producer.append_at(Offset::new(1), record("b")).await {
        Err(AppendError::OffsetMismatch { expected, end }) => assert_eq!((expected.get(), end.get()), (1, 2)),
        other => panic!("{other:?}"),
    }
    assert_eq!(producer.append_at(Offset::new(2), record("c")).await.expect("acknowledged"), range(2, 3));
    assert_eq!(cluster.values().await, ["a", "somebody else's", "c"]);
}

#[tokio::test(start_paused = true)]
async fn straggler_cannot_land_after_the_client_has_resolved_it() {
    let cluster = ScriptedCluster::start(1).await;
    let client = cluster.client();
    let append = unanswered(&cluster, &client, OnAppend::Hold).await;
    for _ in 0..2 {
        assert_eq!(client.resolve(&log(), append).await.expect("resolved"), Resolution::NotAppended);
    }
    assert_eq!(cluster.let_stragglers_land().await, 0, "its epoch is over");
    assert_eq!(cluster.values().await, [""; 0]);
}

#[tokio::test(start_paused = true)]
async fn unanswered_append_is_resolved_to_its_offsets() {
    let cluster = ScriptedCluster::start(1).await;
    cluster.fill(&["a"]).await;
    let client = cluster.client();
    let append = unanswered(&cluster, &client, OnAppend::LandAndAnswerLate).await;
    assert_eq!(client.resolve(&log(), append).await.expect("resolved"), Resolution::Appended(range(1, 2)));
    cluster.forget_producers();
    assert_eq!(client.resolve(&log(), append).await.expect("resolved"), Resolution::Forgotten);
    assert_eq!(cluster.values().await, ["a", "in doubt"]);
}

/// Makes a settled append that is not answered in time. `script` determines whether it is appended.
/// `meanwhile` runs after several calls of `resolve` have failed, and later ones succeed. Also returns
/// the producer.
async fn settled(
    cluster: &ScriptedCluster,
    script: OnAppend,
    meanwhile: impl AsyncFnOnce(),
) -> (Result<OffsetRange, AppendError>, Producer) {
    cluster.on_append(std::iter::once(script).chain(vec![OnAppend::Hold; 1_000]));
    cluster.on_change(vec![v1::Error::unavailable("an election"); 1_000]);
    // Each call gives up after one attempt.
    let config = cluster.client_config().retry_timeout(Duration::ZERO);
    let client = Client::new(config, cluster.environment()).expect("a good configuration");
    let config = ProducerConfig::default().delivery_timeout(Duration::from_millis(800));
    let producer = producer(&client, config);
    let recovery = async {
        cluster.until(|cluster| cluster.changes() >= 5).await;
        meanwhile().await;
        cluster.on_append_clear();
        cluster.on_change_clear();
    };
    // `boxed` requires a future that may move between threads.
    let (outcome, ()) = join(producer.append_settled(vec![producer.record("in doubt")]).boxed(), recovery).await;
    (outcome, producer)
}

#[tokio::test(start_paused = true)]
async fn settled_append_returns_the_offsets_of_an_unanswered_batch() {
    let cluster = ScriptedCluster::start(1).await;
    let (outcome, producer) = settled(&cluster, OnAppend::LandAndAnswerLate, async || {}).await;
    assert_eq!(outcome.expect("resolved"), range(0, 1));
    assert_eq!(append(&producer, "next").await.expect("the producer continues"), range(1, 2));
    assert_eq!(cluster.values().await, ["in doubt", "next"]);
}

#[tokio::test(start_paused = true)]
async fn settled_append_that_was_not_stored_may_be_repeated() {
    let cluster = ScriptedCluster::start(1).await;
    let (outcome, producer) = settled(&cluster, OnAppend::Hold, async || {}).await;
    let error = outcome.expect_err("it was not stored");
    assert!(error.is_retryable() && error.has_no_side_effects(), "{error}");
    assert_eq!(cluster.let_stragglers_land().await, 0, "its epoch is over");
    assert_eq!(append(&producer, "again").await.expect("the producer continues"), range(0, 1));
    assert_eq!(cluster.values().await, ["again"]);
}

#[tokio::test(start_paused = true)]
async fn settled_append_stays_unknown_if_its_producer_is_forgotten_or_its_log_deleted() {
    for is_deleted in [false, true] {
        let cluster = ScriptedCluster::start(1).await;
        let lose = async || if is_deleted { cluster.replace_log().await } else { cluster.forget_producers() };
        let (outcome, _) = settled(&cluster, OnAppend::LandAndAnswerLate, lose).await;
        assert!(matches!(outcome, Err(AppendError::OutcomeUnknown { append: Some(_), .. })), "{outcome:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn replaced_writer_cannot_trim_or_change_checkpoints() {
    let cluster = ScriptedCluster::start(3).await;
    cluster.fill(&["a", "b", "c", "d"]).await;
    let client = cluster.client();
    let old_epoch = client.acquire_writer(&log(), "db-1").await.expect("acquired").epoch;
    let old_checkpoints = client.checkpoints(&log()).with_writer_epoch(old_epoch);
    let kept = old_checkpoints.put(Offset::new(3), b"abc").await.expect("is the writer").checkpoint;
    client.trim_as_writer(&log(), Offset::new(1), old_epoch).await.expect("is the writer");
    let mut running_upload = old_checkpoints.upload(Offset::new(4)).await.expect("is the writer");
    running_upload.write(b"abcd").await.expect("is stored");
    let standbys_upload = client.checkpoints(&log()).upload(Offset::new(4)).await.expect("needs no epoch");

    let new_epoch = client.acquire_writer(&log(), "db-2").await.expect("acquired").epoch;

    let was_running = client.checkpoints(&log()).abort_upload(running_upload.id()).await.expect("needs no epoch");
    assert!(!was_running, "the upload of the fenced writer would stop the trims of its successor");
    let refusals = [
        old_checkpoints.abort_upload(standbys_upload.id()).await.expect_err("is fenced"),
        running_upload.finish().await.expect_err("its commit is late"),
        old_checkpoints.upload(Offset::new(4)).await.expect_err("is fenced"),
        old_checkpoints.delete(kept.id).await.expect_err("is fenced"),
    ];
    for refusal in refusals {
        assert!(
            matches!(refusal, CheckpointError::WriterFenced { current, .. } if current == new_epoch),
            "{refusal:?}"
        );
        assert!(refusal.has_no_side_effects() && !refusal.is_retryable());
    }
    let refusal = client.trim_as_writer(&log(), Offset::new(2), old_epoch).await.expect_err("is fenced");
    assert!(matches!(&refusal, TrimError::WriterFenced { holder, .. } if holder == "db-2"), "{refusal:?}");
    let unacquired = WriterEpoch::new(new_epoch.get() + 1);
    let refusal = client.trim_as_writer(&log(), Offset::new(2), unacquired).await.expect_err("was never acquired");
    assert!(matches!(refusal, TrimError::EpochAhead { current } if current == new_epoch), "{refusal:?}");

    assert_eq!(client.checkpoints(&log()).list().await.expect("listed"), [kept]);
    assert_eq!(client.describe_writer(&log()).await.expect("described").range, range(1, 4));
    assert_eq!(client.trim_as_writer(&log(), Offset::new(2), new_epoch).await.expect("is the writer"), range(2, 4));
    standbys_upload.finish().await.expect("has no epoch, and so outlasts the writer");
}
