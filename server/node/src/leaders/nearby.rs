//! Finds the replicas that can serve a reader in its own zone.

use std::collections::{BTreeMap, BTreeSet};

use futures_util::future::join_all;
use quipu_formats::peer::LocateRequest;
use quipu_protocol::{LogId, NodeId};
use quipu_state::catalog::{Catalog, CatalogNode};

use super::{Broker, Leaders};

impl Leaders {
    /// Returns a node in `zone` for each of `logs` that has a current replica there, and that the Kafka clients of
    /// `listener` can reach. Wakes no log.
    ///
    /// Each node of the zone judges its own replicas, by the rule with which it later accepts the reader. One that does
    /// not answer in time is left out.
    pub async fn current_replicas_in(
        &self,
        zone: &str,
        listener: &str,
        logs: &BTreeSet<LogId>,
    ) -> BTreeMap<LogId, NodeId> {
        let questions = self.catalog.view(|catalog| questions_in(catalog, zone, listener, logs)).unwrap_or_default();
        let ask = |(node, request)| async move { Some((node, self.ask_for_leaders(node, request).await?)) };
        let replies = join_all(questions.into_iter().map(ask)).await;

        let mut candidates = BTreeMap::<LogId, Vec<NodeId>>::new();
        for (node, reply) in replies.into_iter().flatten().filter(|(_, reply)| reply.is_present) {
            for replica in reply.replicas.values().filter(|replica| replica.is_current) {
                candidates.entry(LogId::new(replica.group)).or_default().push(node);
            }
        }
        // The log's id spreads the readers over the nodes of a zone, and gives the same choice each time.
        let choose = |(log, nodes): (LogId, Vec<NodeId>)| {
            let position = usize::try_from(log.get()).unwrap_or_default() % nodes.len();
            (log, nodes[position])
        };
        candidates.into_iter().map(choose).collect()
    }
}

/// Returns a question for each node in `zone` that has `listener`. It names those of `logs` that have a replica there.
fn questions_in(
    catalog: &Catalog,
    zone: &str,
    listener: &str,
    logs: &BTreeSet<LogId>,
) -> BTreeMap<NodeId, LocateRequest> {
    let is_nearby = |node: &CatalogNode| {
        node.zone == zone && Broker::on(Some(listener), &node.kafka_endpoints, &node.zone, false).is_some()
    };
    let mut questions = BTreeMap::<_, LocateRequest>::new();
    for id in logs {
        let Some(log) = catalog.logs().get(id) else { continue };
        for place in log.wanted.iter().filter(|place| catalog.nodes().get(&place.node).is_some_and(is_nearby)) {
            questions.entry(place.node).or_default().groups.push(id.get());
        }
    }
    questions
}
