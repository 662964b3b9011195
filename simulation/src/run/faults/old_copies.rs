//! Starts nodes on earlier copies of their disks. Peers refuse a copy, or veto the candidates that it would elect.

use std::collections::BTreeMap;
use std::time::Duration;

use quipu_protocol::NodeId;
use quipu_storage::journal::{ReplicaKey, ReplicaState};

use super::{ActiveFault, CopyStatus, Draw, Kind, Strike, Undo};
use crate::event::Stop;
use crate::hosts::host_name;
use crate::links::LinkFault;
use crate::run::Run;

/// Commits that a copy may hold beyond the last one that was reported synced: one in
/// flight, and its mark.
const UNSYNCED_COMMITS: u64 = 2;

/// Time in which a node on an old copy of its disk has to end by itself. A start waits up to 500 ms
/// for its peers.
const CHECK_MS: u64 = 1_500;

/// Time by which the nodes with the lost entries start before an unnoticed copy.
const HEAD_START: Duration = Duration::from_millis(500);

/// A copy of a node's disk.
#[derive(Clone, Debug)]
pub(crate) struct OldCopy {
    pub(crate) node: u64,
    /// Index of the copy.
    pub(crate) disk: usize,
    /// Last commit of the node's journal before the copy was made.
    pub(crate) commit: u64,
    /// Vote and last entry of each replica on it.
    replicas: BTreeMap<ReplicaKey, ReplicaState>,
    /// The peers that served then, each with its boot number. Empty if another fault may have kept the node from them.
    pub(crate) peers: Vec<(u64, u64)>,
    /// A peer that keeps running, and is cut off from the moment of the copy.
    laggard: Option<u64>,
}

impl OldCopy {
    /// The links of the laggard, each with the node at its other end.
    fn cut_links(&self) -> impl Iterator<Item = (u64, LinkFault)> {
        self.peers.iter().map(|(peer, _)| *peer).chain([self.node]).filter_map(|node| {
            let laggard = self.laggard.filter(|laggard| *laggard != node)?;
            Some((node, LinkFault::between(&[host_name(laggard)], &[host_name(node)])))
        })
    }
}

impl Run<'_> {
    /// Copies the disk of `node`, which returns to the copy at the end of the fault.
    pub(super) fn copy_disk(&mut self, kind: Kind, node: u64, draw: &mut Draw) -> Option<Strike> {
        // A start with the copy of a running node looks like a restart.
        let of_running = kind == Kind::UnnoticedCopy || draw.below(2) == 0;
        let commit = self.cluster.nodes[&node].server()?.node().journal().last_commit().get();
        if !of_running {
            self.stop_node(node, Stop::Killed);
        }
        let peers = self.cluster.nodes.values().filter(|peer| peer.number != node && peer.serves());
        let peers: Vec<_> = peers.map(|peer| (peer.number, peer.boots())).collect();
        let laggard =
            (kind == Kind::UnnoticedCopy && peers.len() > 1).then(|| peers[usize::from(draw.below(2) == 0)].0);
        let copy = OldCopy { node, disk: self.copies.len(), commit, replicas: self.written_by(node), peers, laggard };
        for (_, cut) in copy.cut_links() {
            self.cluster.links.apply(&self.cluster.sim, &cut);
        }
        self.copies.push(self.cluster.nodes[&node].disk().copy(draw.next()));
        if !of_running {
            self.cluster.start(node);
        }
        self.copy_status = CopyStatus::InDoubt(node);
        let undo = match kind {
            Kind::UnnoticedCopy => Undo::KillWitnesses(copy),
            _ => Undo::StartOldCopy { copy, then_ms: CHECK_MS },
        };
        Some(Strike::on([node], "a copy was made, which comes back when this is over").undone_by(undo))
    }

    fn written_by(&self, node: u64) -> BTreeMap<ReplicaKey, ReplicaState> {
        let node = &self.cluster.nodes[&node];
        node.medium.written(&node.disk())
    }

    /// Kills the node of `copy`, and restarts the running peers that it reaches.
    pub(super) fn kill_witnesses(&mut self, number: u64, copy: OldCopy) {
        let up: Vec<u64> = self.cluster.nodes.values().filter(|node| node.is_up()).map(|node| node.number).collect();
        for node in up.into_iter().filter(|node| Some(*node) != copy.laggard) {
            if node == copy.node { self.stop_node(node, Stop::Killed) } else { self.restart(node) }
        }
        let ends_at = self.now() + HEAD_START;
        let undo = vec![Undo::StartUnnoticedCopy(copy)];
        self.active.push(ActiveFault { number, kind: Kind::UnnoticedCopy, ends_at, undo });
    }

    /// Starts `copy` and all other nodes that are down, if the guarantees cover that: a peer with the lost entries
    /// runs, and no vote was lost.
    pub(super) fn start_unnoticed_copy(&mut self, number: u64, copy: &OldCopy) {
        let has_votes = self
            .written_by(copy.node)
            .iter()
            .all(|(key, now)| copy.replicas.get(key).is_some_and(|copied| copied.vote == now.vote));
        if has_votes && self.cluster.nodes.values().all(|node| !node.is_up() || node.server().is_some()) {
            self.start_old_copy(copy);
        }
        for node in 1..=self.scenario.nodes {
            self.start_if_down(node);
        }
        let ends_at = self.now() + Duration::from_millis(CHECK_MS);
        let mut undo = vec![Undo::ReplaceDisk(copy.node)];
        // The laggard reaches only the copy, whose vote decides the election.
        for (node, cut) in copy.cut_links() {
            if node == copy.node {
                self.cluster.links.undo(&self.cluster.sim, &cut);
            } else {
                undo.push(Undo::RestoreLinks(cut));
            }
        }
        self.active.push(ActiveFault { number, kind: Kind::UnnoticedCopy, ends_at, undo });
    }

    /// Ends the fault without starting `copy`.
    pub(super) fn discard_copy(&mut self, copy: &OldCopy) {
        for (_, cut) in copy.cut_links() {
            self.cluster.links.undo(&self.cluster.sim, &cut);
        }
        self.replace_disk(copy.node);
    }

    /// The peers, each with its boot number, that remember a commit which the copy lacks.
    pub(super) fn witnesses(&self, copy: &OldCopy) -> Vec<(u64, u64)> {
        let node = copy.node;
        let remembers = |peer: &crate::cluster::Node| {
            let reported = peer.server()?.node().reported_commit(NodeId::new(node))?;
            // The copy may hold commits that were not reported as synced yet.
            (peer.is_up() && reported > copy.commit + UNSYNCED_COMMITS).then(|| (peer.number, peer.boots()))
        };
        let others = self.cluster.nodes.values().filter(|peer| peer.number != node);
        others.filter_map(|peer| remembers(peer)).collect()
    }

    /// Returns true if the node will meet a peer that knows of the time after the copy. One that was down or cut
    /// off does not, and one that has crashed may have forgotten it.
    pub(super) fn can_be_noticed(&self, copy: &OldCopy) -> bool {
        let witnesses = self.witnesses(copy).len();
        if self.is_calm_around(copy.node) {
            witnesses > 0 || copy.peers.iter().any(|(peer, boot)| self.cluster.nodes[peer].boots() == *boot)
        } else {
            witnesses == self.cluster.nodes.len() - 1
        }
    }

    /// Starts a node on the earlier copy of its disk.
    pub(super) fn start_old_copy(&mut self, copy: &OldCopy) {
        let node = copy.node;
        if self.cluster.nodes[&node].is_up() {
            self.stop_node(node, Stop::Killed);
        }
        self.remove_ended();
        let seed = self.cluster.draw();
        let target = &self.cluster.nodes[&node];
        target.set_disk(self.copies[copy.disk].copy(seed));
        target.lose_metadata();
        for (key, state) in &copy.replicas {
            self.cluster.rules.lock().on_restored(*key, state.last);
        }
        self.cluster.start(node);
        self.on_old_copy = Some(node);
    }

    /// Returns true if every peer of `node` can report which commits it has lost.
    pub(super) fn is_calm_around(&self, node: u64) -> bool {
        let mut peers = self.cluster.nodes.values().filter(|peer| peer.number != node);
        self.active.is_empty() && peers.all(|peer| peer.serves())
    }

    /// Checks that a node on an old copy of its disk does not serve, if a peer that it can reach
    /// remembers later commits.
    pub(super) fn judge_old_copy(&mut self, node: u64, witnesses: &[(u64, u64)]) {
        let was_there = |(peer, boot): &(u64, u64)| {
            let peer = &self.cluster.nodes[peer];
            peer.is_up() && peer.boots() == *boot
        };
        // Another fault may have separated them.
        if !self.active.is_empty() || !witnesses.iter().any(was_there) {
            return;
        }
        self.recorder.mark(self.now(), "old-copy-started");
        if self.cluster.nodes[&node].serves() {
            let details = format!("node {node} serves, and {witnesses:?} (nodes and starts) remember later commits");
            self.violated("old-copies-take-no-part", details);
        }
    }
}
