//! Spans that replicas record for traced appends.

use std::collections::BTreeMap;
use std::sync::Arc;

use parking_lot::Mutex;
use quipu_protocol::environment::{Span, Spans};
use quipu_protocol::trace::TraceContext;
use quipu_state::AppendConditions;

use crate::cluster::{Cluster, batch};
use crate::stories::story;

#[derive(Default)]
struct Recorder {
    recorded: Mutex<Vec<Span>>,
}

impl Spans for Recorder {
    fn record(&self, span: Span) {
        self.recorded.lock().push(span);
    }
}

fn number(span: &Span, name: &str) -> u64 {
    span.numbers.iter().find(|(key, _)| *key == name).unwrap_or_else(|| panic!("no {name} in {span:?}")).1
}

/// Number of spans by name and replica.
fn counts(spans: &[Span]) -> BTreeMap<(&'static str, u64), usize> {
    let mut counts = BTreeMap::new();
    for span in spans {
        *counts.entry((span.name, number(span, "quipu.replica"))).or_default() += 1;
    }
    counts
}

#[tokio::test(start_paused = true)]
async fn each_replica_traces_when_it_fsynced_and_applied_an_entry() {
    story(async {
        let recorder = Arc::new(Recorder::default());
        let mut cluster = Cluster::founded_by(3);
        cluster.spans = Some(recorder.clone());
        for replica in 1..=3 {
            cluster.add(replica).await;
        }
        cluster.log(1).group().campaign().await;
        cluster.append(batch(&["nobody follows this"], None)).await;
        assert!(recorder.recorded.lock().is_empty());

        let asked: TraceContext = "00-4bf92f3577b34da6a3ce929d0e0e4736-00f067aa0ba902b7-01".parse().unwrap();
        cluster
            .log(1)
            .append_for(batch(&["this is followed"], None), AppendConditions::default(), Some(asked))
            .await
            .unwrap();
        for replica in cluster.running() {
            assert_eq!(cluster.values(replica, 2).await.len(), 2);
        }
        let recorded = std::mem::take(&mut *recorder.recorded.lock());
        let once = [
            ("apply", 1),
            ("apply", 2),
            ("apply", 3),
            ("journal", 1),
            ("journal", 2),
            ("journal", 3),
            ("propose", 1),
            ("queue", 1),
        ];
        assert_eq!(counts(&recorded), once.map(|what| (what, 1)).into());
        let propose = recorded.iter().find(|span| span.name == "propose").unwrap();
        for span in &recorded {
            assert_eq!(span.context.trace(), asked.trace(), "{span:?}");
            let part_of = match span.name {
                "queue" | "propose" => asked.span(),
                _ => propose.context.span(),
            };
            assert_eq!(span.parent, part_of, "{span:?}");
            assert!(span.start <= span.end, "{span:?}");
        }
        let indexes: Vec<u64> =
            recorded.iter().filter(|span| span.name == "journal").map(|span| number(span, "quipu.index")).collect();
        assert!(indexes.windows(2).all(|pair| pair[0] == pair[1]), "all of one entry: {indexes:?}");

        // Entries that the journal had already are applied again without a span.
        cluster.shut_down(3).await;
        cluster.restart(3).await.unwrap();
        assert_eq!(cluster.values(3, 2).await.len(), 2);
        assert!(recorder.recorded.lock().is_empty());
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn appends_of_one_entry_are_linked_to_one_trace() {
    story(async {
        let recorder = Arc::new(Recorder::default());
        let mut cluster = Cluster::founded_by(1);
        cluster.spans = Some(recorder.clone());
        cluster.add(1).await;
        cluster.log(1).group().campaign().await;
        cluster.append(batch(&["the leader is there"], None)).await;
        let asked = [
            "00-0000000000000000000000000000000a-000000000000000a-01",
            "00-0000000000000000000000000000000b-000000000000000b-01",
        ];
        let [first, second]: [TraceContext; 2] = asked.map(|text| text.parse().unwrap());
        let log = cluster.log(1);
        // Both wait before the queue is processed, so they become one entry.
        let appends = (
            log.append_for(batch(&["a"], None), AppendConditions::default(), Some(first)),
            log.append_for(batch(&["b"], None), AppendConditions::default(), Some(second)),
        );
        let (a, b) = tokio::join!(appends.0, appends.1);
        assert_eq!((a.unwrap().range.start().get(), b.unwrap().range.start().get()), (1, 2));
        let recorded = recorder.recorded.lock();
        let proposed = |trace: TraceContext| {
            recorded.iter().find(|span| span.name == "propose" && span.context.trace() == trace.trace()).unwrap()
        };
        assert!(proposed(first).links.is_empty());
        assert_eq!(proposed(second).links, [proposed(first).context]);
        assert_eq!(recorded.iter().filter(|span| span.name == "journal").count(), 1, "one entry");
    })
    .await;
}
