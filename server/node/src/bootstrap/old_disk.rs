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
//! [`Peers::disk_refused`](quipu_raft::peers::Peers), as later refusals do.
//!
//! A refusal is stored in the data directory. The peers' evidence concerns only the node's last few starts, so a
//! supervisor that restarts the node repeatedly would otherwise erase it.

use std::collections::BTreeSet;
use std::io;
use std::sync::Arc;
use std::time::Duration;

use futures_util::FutureExt as _;
use futures_util::future::join;
use quipu_formats::peer::Refusal;
use quipu_formats::peer::refusal::Reason;
use quipu_protocol::NodeId;
use quipu_storage::disk::{read_whole_file, write_whole_file};

use crate::context::NodeContext;
use crate::errors::Fatal;

/// File with the reason for which a peer has refused the directory.
const REFUSAL_FILE: &str = "REFUSED";

/// Longest time for which a start waits for the answers of peers.
const ANSWER_TIMEOUT: Duration = Duration::from_millis(500);

/// Pause before a silent peer is asked again. Doubled each time, up to [`MAX_PAUSE`].
const FIRST_PAUSE: Duration = Duration::from_millis(500);
/// Longest pause before a silent peer is asked again.
const MAX_PAUSE: Duration = Duration::from_secs(30);

/// Asks the peers if this node's disk is an old copy, before any replica votes.
pub(crate) async fn check_disk(context: &Arc<NodeContext>) -> Result<(), Fatal> {
    let (silent, original) = match context.identity().boot_count {
        // A disk that is started for the first time has no older copy.
        0 | 1 => (Vec::new(), None),
        _ => join(ask_peers(context), find_original(context)).await,
    };
    if let Some(address) = original {
        let id = context.config().node;
        let reason = format!(
            "node {id} is running at {address} on the data directory of which this one is a copy; stop that \
                 process before this directory is used"
        );
        return Err(Fatal::OldDisk { by: id, reason });
    }
    let refused = context.peers().disk_refused();
    if let Some((by, refusal)) = refused.now_or_never() {
        quipu_protocol::point!("old-disk-refused");
        return Err(keep_refusal(context, by, refusal));
    }
    let task_context = Arc::clone(context);
    context.spawn("silent-peers", async move { ask_silent_peers(&task_context, silent).await });
    let task_context = Arc::clone(context);
    context.spawn("disk-refused", async move {
        let (by, refusal) = task_context.peers().disk_refused().await;
        task_context.progress().fail(keep_refusal(&task_context, by, refusal));
    });
    Ok(())
}

/// Runs until the node ends, and asks all peers whenever `is_silent` reports that the catalog's leader is silent. Their
/// answers reveal if this node was removed. No leader sends anything to a removed node, so it may never receive the
/// entry that has removed it.
pub(crate) async fn watch_for_removal(context: &NodeContext, is_silent: impl Fn() -> bool) {
    loop {
        context.clock().sleep(context.election_limit()).await;
        if is_silent() {
            ask_peers(context).await;
        }
    }
}

/// Stores a peer's refusal of this disk, so that later starts fail too. Returns the error with which the node ends.
fn keep_refusal(context: &NodeContext, by: NodeId, refusal: Refusal) -> Fatal {
    if refusal.reason() == Reason::Removed {
        // The catalog records a removal, so no file is needed.
        return Fatal::Removed { node: context.config().node };
    }
    if refusal.reason() == Reason::UnsupportedLevel {
        // Another build can use the directory.
        return Fatal::OtherRelease { reason: refusal.message };
    }
    let reason = refusal.message;
    if let Err(error) = write_whole_file(&**context.disk(), REFUSAL_FILE, format!("{reason}\n").as_bytes()) {
        tracing::warn!(%error, "cannot record that this data directory is refused");
    }
    Fatal::OldDisk { by, reason }
}

/// Fails if a peer has refused this disk at an earlier start.
pub(crate) fn check_not_refused(context: &NodeContext) -> Result<(), Fatal> {
    let read = read_whole_file(&**context.disk(), REFUSAL_FILE);
    let Some(content) = read.map_err(|error| Fatal::Storage { reason: error.to_string() })? else { return Ok(()) };
    let text = String::from_utf8_lossy(&content);
    let reason = format!("a peer has refused this data directory before: {}", text.trim_end_matches(['\0', '\n']));
    Err(Fatal::OldDisk { by: context.config().node, reason })
}

/// Removes the refusal from a directory that has left its cluster.
pub(crate) fn forget_refusal(context: &NodeContext) -> io::Result<()> {
    match context.disk().remove(REFUSAL_FILE) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        Err(error) => Err(error),
        Ok(()) => context.disk().sync_directory(""),
    }
}

/// Asks every peer once. Returns those that did not answer.
async fn ask_peers(context: &NodeContext) -> Vec<NodeId> {
    ask(context, context.peers().others()).await
}

/// Returns the address of another process that runs on this disk, or on the disk of which this one is a copy. The node
/// has to check this itself: its peers cannot distinguish the copy of an idle node's disk from the original.
async fn find_original(context: &NodeContext) -> Option<String> {
    let me = &context.peers().me();
    let own_addresses =
        context.identity().peers.into_iter().filter(|peer| peer.node == me.node).map(|peer| peer.address);
    let addresses: BTreeSet<String> = own_addresses.chain([me.address.clone()]).collect();
    let calls = addresses.into_iter().map(|address| async move {
        let answer = context.peers().hello(context.peers().node(), &address, ANSWER_TIMEOUT).await.ok()?;
        // Usually this process itself answers.
        let is_same_disk = (answer.cluster_id, answer.incarnation) == (me.cluster_id, me.incarnation);
        (is_same_disk && answer.boot != me.boot).then_some(address)
    });
    futures_util::future::join_all(calls).await.into_iter().flatten().next()
}

/// Asks `silent` peers until each has answered.
async fn ask_silent_peers(context: &NodeContext, mut silent: Vec<NodeId>) {
    let mut pause = FIRST_PAUSE;
    while !silent.is_empty() {
        context.clock().sleep(pause).await;
        silent = ask(context, silent).await;
        pause = MAX_PAUSE.min(pause * 2);
    }
}

/// Asks each of `peers` whose address is known once. Returns those that were asked and did not answer.
async fn ask(context: &NodeContext, peers: Vec<NodeId>) -> Vec<NodeId> {
    let calls = peers.into_iter().map(|peer| async move {
        let address = context.peers().address(peer)?;
        let answer = context.peers().hello(peer, &address, ANSWER_TIMEOUT).await;
        answer.is_err().then_some(peer)
    });
    futures_util::future::join_all(calls).await.into_iter().flatten().collect()
}
