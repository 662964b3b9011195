//! The first contact: finds the cluster that the bootstrap addresses belong to.
//!
//! ```text
//!   ask all at once ─▶ one names its cluster ─▶ addresses that it does not list: 500 ms more
//!                                                ├ one cluster ─▶ the client is bound to it
//!                                                └ several ─────▶ refused
//! ```
//!
//! The client sends no other request before the first contact. An address that does not answer in time is tried later
//! with the cluster's id, so that a node of another cluster refuses the call.

use std::collections::BTreeSet;
use std::time::Duration;

use futures_util::StreamExt as _;
use futures_util::stream::FuturesUnordered;
use quipu_protocol::v1::cluster_client::ClusterClient;
use quipu_protocol::{ClusterId, v1};

use super::Cluster;
use super::error_class::Failure;
use crate::ClusterMismatch;

/// Time to wait for the bootstrap addresses that the first answer does not list as nodes of its cluster.
const GRACE: Duration = Duration::from_millis(500);

/// Outcome of the last attempt at a first contact.
#[derive(Clone, Debug, Default)]
pub(super) enum Contact {
    /// No attempt has ended yet, or it was aborted.
    #[default]
    Unknown,
    /// A node answered. The client is bound to its cluster, if that node has one yet.
    Made,
    /// No address answered. This is the last failure.
    Failed { address: String, failure: Box<Failure> },
    /// The addresses belong to several clusters.
    Refused(ClusterMismatch),
}

/// Requests the cluster's id from every bootstrap address. A node that has no cluster yet answers with the id 0.
pub(super) async fn make(cluster: &Cluster) -> Contact {
    let mut unanswered: BTreeSet<String> = cluster.config.bootstrap.iter().cloned().collect();
    let mut requests: FuturesUnordered<_> =
        unanswered.iter().cloned().map(|address| async move { (ask(cluster, &address).await, address) }).collect();

    let mut outcome = Contact::Unknown;
    let first = loop {
        let Some((answer, address)) = requests.next().await else { return outcome };
        unanswered.remove(&address);
        match answer {
            Ok(status) if status.cluster_id != 0 => break (address, status),
            Ok(_) => outcome = Contact::Made,
            Err(_) if matches!(outcome, Contact::Made) => {}
            // A status request has no side effects.
            Err(failure) => {
                let failure = Box::new(Failure { maybe_done: false, ..failure.at_first_contact() });
                outcome = Contact::Failed { address, failure };
            }
        }
    };

    let (address, status) = first;
    unanswered.retain(|address| status.nodes.iter().all(|node| node.address != *address));
    let mut clusters = vec![(address.clone(), ClusterId::new(status.cluster_id))];
    let collect_other_answers = async {
        while !unanswered.is_empty() {
            let Some((answer, address)) = requests.next().await else { break };
            unanswered.remove(&address);
            let found = answer.map_or(0, |status| status.cluster_id);
            if found != 0 {
                clusters.push((address, ClusterId::new(found)));
            }
        }
    };
    // Later answers are not needed: every call names the cluster, and nodes of another one refuse.
    let _ = cluster.environment.clock.timeout(GRACE, collect_other_answers).await;
    if clusters.iter().any(|(_, found)| *found != clusters[0].1) {
        clusters.sort();
        return Contact::Refused(ClusterMismatch::Bootstrap { clusters });
    }
    match cluster.on_status(&address, &status) {
        Ok(()) => Contact::Made,
        Err(mismatch) => Contact::Refused(mismatch),
    }
}

async fn ask(cluster: &Cluster, address: &str) -> Result<v1::StatusResponse, Failure> {
    let request = |channel| async { ClusterClient::new(channel).status(addresses_only()).await };
    cluster.attempt(cluster.config.request_timeout, address, &request).await
}

/// Requests only the cluster's id and addresses, which any node returns at once.
pub(super) const fn addresses_only() -> v1::StatusRequest {
    v1::StatusRequest { addresses_only: true }
}
