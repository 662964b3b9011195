//! Detects that a node's disk is an old copy of itself, or a copy of a disk that is in use.
//!
//! ```text
//!   started ─┬▶ ask every peer ─▶ refused by one: end, before any replica votes
//!            │        └ silent ─▶ asked again until it has answered once
//!            └▶ ask this node's own addresses ─▶ another process answers: end
//! ```
//!
//! The journal cannot detect this, because an old copy is complete. But the peers have recorded
//! its last commit (`peers/disk_history`). Their answers set
//! [`Peers::disk_refused`](crate::peers::Peers), as later refusals do.
//!
//! A refusal is kept in the directory. The evidence is in the node's last starts, so a supervisor
//! that repeats the start would otherwise erase it.

use std::collections::BTreeSet;
use std::io;
use std::time::Duration;

use quipu_protocol::NodeId;
use quipu_storage::disk::{read_whole_file, write_whole_file};

use crate::node::{Fatal, Inner};

/// File with the reason for which a peer has refused the directory.
const REFUSAL_FILE: &str = "REFUSED";

/// Longest time for which a start waits for the answers of peers.
const ANSWER_TIMEOUT: Duration = Duration::from_millis(500);

/// Pause before a silent peer is asked again. Doubled each time, up to [`MAX_PAUSE`].
const FIRST_PAUSE: Duration = Duration::from_millis(500);
/// See [`FIRST_PAUSE`].
const MAX_PAUSE: Duration = Duration::from_secs(30);

/// Makes a peer's refusal of this disk permanent. Returns it.
pub(crate) fn keep_refusal(node: &Inner, by: NodeId, reason: String) -> Fatal {
    if let Err(error) = write_whole_file(&*node.disk, REFUSAL_FILE, format!("{reason}\n").as_bytes()) {
        tracing::warn!(%error, "cannot record that this data directory is refused");
    }
    Fatal::OldDisk { by, reason }
}

/// Fails if a peer has refused this disk at an earlier start.
pub(crate) fn check_not_refused(node: &Inner) -> Result<(), Fatal> {
    let read = read_whole_file(&*node.disk, REFUSAL_FILE);
    let Some(content) = read.map_err(|error| Fatal::Storage { reason: error.to_string() })? else { return Ok(()) };
    let text = String::from_utf8_lossy(&content);
    let reason = format!("a peer has refused this data directory before: {}", text.trim_end_matches(['\0', '\n']));
    Err(Fatal::OldDisk { by: node.config.node, reason })
}

/// Removes the refusal from a directory that has left its cluster.
pub(crate) fn forget_refusal(node: &Inner) -> io::Result<()> {
    match node.disk.remove(REFUSAL_FILE) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        removed => removed.and_then(|()| node.disk.sync_directory("")),
    }
}

/// Asks every peer once. Returns those that did not answer.
pub(crate) async fn ask_peers(node: &Inner) -> Vec<NodeId> {
    ask(node, node.peers().others()).await
}

/// Address of another process that runs on this disk, or on one of which this disk is a copy.
/// The peers cannot tell the copy of an idle node's disk from the original.
pub(crate) async fn find_original(node: &Inner) -> Option<String> {
    let me = &node.peers().me();
    let known = node.identity().peers.into_iter().filter(|peer| peer.node == me.node).map(|peer| peer.address);
    let addresses: BTreeSet<String> = known.chain([me.address.clone()]).collect();
    let asked = addresses.into_iter().map(|address| async move {
        let answer = node.peers().hello(node.peers().node(), &address, ANSWER_TIMEOUT).await.ok()?;
        // Usually this process itself answers.
        let is_same_disk = (answer.cluster_id, answer.incarnation) == (me.cluster_id, me.incarnation);
        (is_same_disk && answer.boot != me.boot).then_some(address)
    });
    futures_util::future::join_all(asked).await.into_iter().flatten().next()
}

/// Asks `silent` peers until each has answered.
pub(crate) async fn ask_silent_peers(node: &Inner, mut silent: Vec<NodeId>) {
    let mut pause = FIRST_PAUSE;
    while !silent.is_empty() {
        node.environment().clock.sleep(pause).await;
        silent = ask(node, silent).await;
        pause = MAX_PAUSE.min(pause * 2);
    }
}

async fn ask(node: &Inner, peers: Vec<NodeId>) -> Vec<NodeId> {
    let asked = peers.into_iter().map(|peer| async move {
        let address = node.peers().address(peer)?;
        node.peers().hello(peer, &address, ANSWER_TIMEOUT).await.err().map(|_| peer)
    });
    futures_util::future::join_all(asked).await.into_iter().flatten().collect()
}
