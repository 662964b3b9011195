//! Entry points for the fuzz targets (`simulation/fuzz/`). They pass bytes to the decoders of peer messages
//! and stored rows, and messages to a replica. Outside of this crate all of that is private. This
//! module contains no logic of its own.

use std::collections::BTreeMap;
use std::fmt::Debug;
use std::sync::Arc;
use std::time::Duration;

use bytes::{Buf as _, Bytes};
use futures_util::FutureExt;
use prost::Message;
use quipu_formats::peer::{self, reply, request};
use quipu_protocol::environment::Environment;
use quipu_protocol::{ClusterId, Incarnation, LogId, NodeId, ReplicaId};
use quipu_storage::journal::{Entry, EntryId, Journal, JournalConfig, Owner, ReplicaKey};
use quipu_storage::{Kv, MemoryDisk, MemoryKv};

use crate::clocks::NodeClock;
use crate::group::{self, Group, GroupOptions, Resources, StopReason};
use crate::machine::{CompactionPoint, Machine, MachineError, read_saved};
use crate::peers::{Arrived, GroupNetwork, Incoming, LinkLimits, Peers, convert, requests};
use crate::types::entry;

/// Cluster id of a [`Replica`].
pub const CLUSTER: ClusterId = ClusterId::new(7);
/// Key of a [`Replica`].
pub const KEY: ReplicaKey = ReplicaKey { group: LogId::new(1), replica: ReplicaId::new(1) };

/// An in-memory replica, one of three, whose state machine accepts any command. It cannot reach
/// the others, and it starts no election unless its leader requests one.
pub struct Replica {
    peers: Arc<Peers>,
    journal: Journal,
    group: Group<Anything>,
}

impl Replica {
    /// Starts the replica on an empty disk.
    pub async fn start(environment: Environment) -> Self {
        let random = Arc::clone(&environment.random);
        let disk = Arc::new(MemoryDisk::new(random.next()));
        let kv = Arc::new(MemoryKv::new()) as Arc<dyn Kv>;
        let owner = Owner { cluster: CLUSTER, node: NodeId::new(1), incarnation: Incarnation::new(1) };
        let config = JournalConfig { segment_bytes: 4 << 20, ..JournalConfig::default() };
        let opened = Journal::open(disk, Arc::clone(&kv), random, config, owner);
        let (journal, _) = opened.expect("an empty disk");
        let clock = NodeClock::among_peers(Arc::clone(&environment.clock), Duration::from_secs(10));
        let limits = LinkLimits {
            control: Duration::from_secs(1),
            data: Duration::from_secs(1),
            queued_bytes: crate::peers::bounds::MAX_QUEUED_BYTES,
        };
        let me = peer::Introduction {
            node: 1,
            incarnation: 1,
            boot_count: 1,
            boot: 1,
            cluster_id: CLUSTER.get(),
            ..peer::Introduction::default()
        };
        let peers = Peers::new(environment.clone(), limits, clock, &journal, me, BTreeMap::new(), false);
        let founders = (1..=3).map(|number| (ReplicaId::new(number), NodeId::new(number))).collect();
        group::bootstrap(&journal, KEY, &founders).await.expect("the first entry is written");
        let network = GroupNetwork::new(Arc::clone(&peers), KEY.group, KEY.replica);
        let options = GroupOptions::default();
        let resources = Resources { key: KEY, journal: journal.clone(), kv, environment, network, options };
        let group = Group::start(resources, Anything).await.expect("a founder starts");
        group.raft().runtime_config().elect(false);
        Self { peers, journal, group }
    }

    /// Returns the response to a peer's request.
    pub async fn answer(&self, request: request::Kind) -> reply::Kind {
        requests::answer_one(&self.group, request).await
    }

    /// Passes a claim of a node's heartbeat to the replica. Returns true if it is accepted.
    pub fn accept_claim(&self, claim: &peer::Claim) -> bool {
        let now = self.peers.environment().clock.monotonic();
        self.group.accept_claim(claim, now.checked_sub(Duration::from_millis(claim.further_ms)), now)
    }

    /// Returns true if this node admits a peer with this introduction.
    pub fn admit(&self, from: &peer::Introduction) -> bool {
        self.peers.admit(from).is_ok()
    }

    /// Journal that holds the replica's entries.
    pub fn journal(&self) -> &Journal {
        &self.journal
    }

    /// Last entry that is committed according to this replica.
    pub fn committed(&self) -> Option<EntryId> {
        self.group.status().committed
    }

    /// Last applied entry.
    #[cfg(test)]
    pub(crate) fn applied(&self) -> tokio::sync::watch::Receiver<Option<EntryId>> {
        self.group.applied()
    }

    /// Reason why the replica stopped; `None` while it runs.
    pub fn stopped(&self) -> Option<StopReason> {
        self.group.stopped().now_or_never()
    }
}

/// Accepts any command and keeps no state.
struct Anything;

impl Machine for Anything {
    type Reply = ();

    const COMPACTION_POINT: CompactionPoint = CompactionPoint::Applied;

    fn blank(&self) -> Self {
        Self
    }

    fn apply(&mut self, _: EntryId, _: &Bytes) -> Result<(), MachineError> {
        Ok(())
    }

    fn snapshot(&self) -> Bytes {
        Bytes::new()
    }

    fn install(&mut self, _: &Bytes) -> Result<(), MachineError> {
        Ok(())
    }
}

/// Decodes a peer's request and returns true if it is valid. Encoding and decoding a valid request
/// again must not change it.
pub fn request(body: &[u8]) -> bool {
    let Ok(request) = peer::Request::decode(body) else { return false };
    match request.kind {
        None => false,
        Some(
            request::Kind::Sleep(_)
            | request::Kind::Wake(_)
            | request::Kind::CheckCandidate(_)
            | request::Kind::NodeHeartbeat(_),
        ) => true,
        Some(request::Kind::Append(append)) => {
            let pipeline = append.pipeline;
            // openraft has no field for the heartbeat.
            let append = peer::Append { heartbeat: None, retained: None, ..append };
            comes_back(append, convert::receive_append, |request| convert::send_append(&request, pipeline))
        }
        Some(request::Kind::Vote(vote) | request::Kind::PreVote(vote)) => {
            comes_back(vote, convert::receive_vote, |vote| convert::send_vote(&vote))
        }
        Some(request::Kind::Snapshot(snapshot)) => {
            comes_back(snapshot, convert::receive_snapshot, |(vote, snapshot)| convert::send_snapshot(&vote, &snapshot))
        }
        Some(request::Kind::TransferLeader(transfer)) => {
            comes_back(transfer, convert::receive_transfer, |transfer| convert::send_transfer(&transfer))
        }
    }
}

/// Decodes a peer's reply and returns true if it is valid.
pub fn reply(body: &[u8]) -> bool {
    let Ok(reply) = peer::Reply::decode(body) else { return false };
    match reply.kind {
        None => false,
        Some(
            reply::Kind::Refusal(_)
            | reply::Kind::TransferLeader(_)
            | reply::Kind::Agrees(_)
            | reply::Kind::VotePending(_)
            | reply::Kind::NodeHeartbeat(_),
        ) => true,
        Some(reply::Kind::Appended(appended)) => {
            let appended = peer::Appended { stamp: 0, boot: 0, low_space: None, ..appended };
            comes_back(appended, convert::receive_appended, convert::send_appended)
        }
        Some(reply::Kind::Vote(vote) | reply::Kind::PreVote(vote)) => {
            comes_back(vote, convert::receive_vote_reply, |vote| convert::send_vote_reply(&vote))
        }
        Some(reply::Kind::Snapshot(snapshot)) => convert::receive_snapshot_reply(snapshot).is_ok(),
    }
}

/// Returns true if `message` can be decoded. Encoding and decoding it again must not change it.
fn comes_back<M: Message + Clone + PartialEq + Debug, T, E>(
    message: M,
    receive: impl Fn(M) -> Result<T, E>,
    send: impl Fn(T) -> M,
) -> bool {
    let Ok(read) = receive(message) else { return false };
    let sent = send(read);
    let Ok(again) = receive(sent.clone()) else { panic!("{sent:?} was sent and cannot be read") };
    let sent_again = send(again);
    assert!(sent == sent_again, "{sent:?} came back as {sent_again:?}");
    true
}

/// Passes pieces to the decoder until one is rejected. A completed message must be the
/// concatenation of its pieces.
pub fn pieces(pieces: impl IntoIterator<Item = peer::Piece>) {
    let mut incoming = Incoming::default();
    let mut model: BTreeMap<u64, Vec<u8>> = BTreeMap::new();
    for piece in pieces {
        let sent = piece.clone();
        let Ok(arrived) = incoming.take(piece) else { return };
        match arrived {
            Arrived::Part { request, .. } => {
                assert!(!sent.last && request == sent.request, "a part is of the message that was sent");
                model.entry(request).or_default().extend_from_slice(&sent.body);
            }
            Arrived::Whole { request, mut body } => {
                assert!(sent.last && request == sent.request, "a message is whole with its last piece");
                let mut whole = model.remove(&request).unwrap_or_default();
                whole.extend_from_slice(&sent.body);
                assert!(body.copy_to_bytes(body.remaining()) == whole, "a message is its pieces");
            }
            Arrived::Abandoned { request } => {
                assert!(sent.abandoned && request == sent.request, "a message is abandoned by its sender");
                model.remove(&request);
            }
        }
    }
}

/// Decodes a journal entry's payload and returns true if it is valid.
pub fn stored_entry(entry: Entry) -> bool {
    let Ok(read) = entry::from_stored(entry) else { return false };
    let again = entry::from_stored(entry::to_stored(read.clone())).expect("what was written can be read");
    assert!(again == read, "{read:?} came back as {again:?}");
    true
}

/// Decodes a replica's saved state and returns true if it is valid.
pub fn saved_state(value: &[u8]) -> bool {
    read_saved(Bytes::copy_from_slice(value))
}
