//! Streams that peers have opened to this node, and the load of each.
//!
//! A peer uses one stream of each kind at a time. When it opens another one, it has given up
//! the one before, even if the network does not report that. Messages of the earlier stream may
//! still arrive. But if there are too many streams, the oldest one is ended, so that streams
//! over dead connections do not accumulate.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use parking_lot::Mutex;
use quipu_protocol::NodeId;
use quipu_storage::journal::ReplicaKey;
use tokio::sync::{mpsc, oneshot};

use crate::peers::framing::StreamKind;

/// Largest number of streams of one kind that are served for a peer.
pub(in crate::peers) const MAX_STREAMS: usize = 4;

/// Streams that are served, by peer and kind, the oldest first.
pub(in crate::peers) type ServedStreams = Mutex<BTreeMap<(NodeId, StreamKind), VecDeque<StreamEntry>>>;

/// Entry of a stream. Dropping it ends the stream.
pub(in crate::peers) struct StreamEntry {
    load: Arc<Load>,
    /// Reports local replicas that were removed. The stream reads this at once, whatever else
    /// it waits for.
    gone: mpsc::UnboundedSender<ReplicaKey>,
    _replaced: oneshot::Sender<()>,
}

/// Load of a stream, for metrics.
#[derive(Default)]
pub(in crate::peers) struct Load {
    /// Requests in progress.
    pub(in crate::peers) handled: Level,
    /// Total size of these requests, in bytes.
    pub(in crate::peers) handled_bytes: Level,
    /// Incomplete messages.
    pub(in crate::peers) unfinished: Level,
    /// Total size of the received pieces of incomplete messages, in bytes.
    pub(in crate::peers) unfinished_bytes: Level,
    /// Replies to send.
    pub(in crate::peers) replies: Level,
    /// Receipts to send.
    pub(in crate::peers) receipts: Level,
    /// Append lanes.
    pub(in crate::peers) lanes: Level,
}

/// Current value of one measure of a [`Load`].
#[derive(Default)]
pub(in crate::peers) struct Level(AtomicUsize);

impl Level {
    pub(in crate::peers) fn set(&self, now: usize) {
        self.0.store(now, Ordering::Relaxed);
    }

    pub(in crate::peers) fn get(&self) -> u64 {
        self.0.load(Ordering::Relaxed) as u64
    }
}

/// A stream while it is served.
pub(in crate::peers) struct ServedStream<'a> {
    pub(in crate::peers) load: Arc<Load>,
    all: &'a ServedStreams,
    owner: (NodeId, StreamKind),
    replaced: oneshot::Receiver<()>,
}

impl<'a> ServedStream<'a> {
    /// Begins to serve another stream of `node`, and ends the oldest one if there are too many.
    /// Also returns the local replicas that are removed from now on.
    pub(in crate::peers) fn begin(
        all: &'a ServedStreams,
        node: NodeId,
        stream_kind: StreamKind,
    ) -> (Self, mpsc::UnboundedReceiver<ReplicaKey>) {
        let (sender, replaced) = oneshot::channel();
        let (gone, replicas_gone) = mpsc::unbounded_channel();
        let load = Arc::new(Load::default());
        let entry = StreamEntry { load: Arc::clone(&load), gone, _replaced: sender };
        let mut streams = all.lock();
        let streams = streams.entry((node, stream_kind)).or_default();
        streams.push_back(entry);
        if streams.len() > MAX_STREAMS {
            streams.pop_front();
        }
        (Self { load, all, owner: (node, stream_kind), replaced }, replicas_gone)
    }

    /// Resolves when the peer has opened too many other streams since.
    pub(in crate::peers) async fn replaced(&mut self) {
        // Nothing is ever sent: the wait ends when the sender is dropped.
        let _ = (&mut self.replaced).await;
    }
}

impl Drop for ServedStream<'_> {
    fn drop(&mut self) {
        let mut all = self.all.lock();
        if let Some(streams) = all.get_mut(&self.owner) {
            streams.retain(|entry| !Arc::ptr_eq(&entry.load, &self.load));
            if streams.is_empty() {
                all.remove(&self.owner);
            }
        }
    }
}

/// Returns true if a stream of `node` is served.
pub(in crate::peers) fn has_streams(all: &ServedStreams, node: NodeId) -> bool {
    let all = all.lock();
    [StreamKind::Control, StreamKind::Data].into_iter().any(|stream_kind| all.contains_key(&(node, stream_kind)))
}

/// Ends the streams of `node`.
pub(in crate::peers) fn end(all: &ServedStreams, node: NodeId) {
    let mut all = all.lock();
    for (_, streams) in all.iter_mut().filter(|((owner, _), _)| *owner == node) {
        streams.clear();
    }
}

/// Reports to all data streams that the local replica `key` was removed permanently, so that
/// they keep nothing for it.
pub(in crate::peers) fn forget_replica(all: &ServedStreams, key: ReplicaKey) {
    let all = all.lock();
    let data = all.iter().filter(|((_, stream_kind), _)| *stream_kind == StreamKind::Data);
    for entry in data.flat_map(|(_, streams)| streams) {
        // A stream that has ended keeps nothing.
        let _ = entry.gone.send(key);
    }
}

/// Load of each stream that is served.
pub(in crate::peers) fn loads(all: &ServedStreams) -> Vec<Arc<Load>> {
    all.lock().values().flatten().map(|entry| Arc::clone(&entry.load)).collect()
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt;
    use quipu_protocol::{LogId, ReplicaId};

    use super::*;

    #[test]
    fn oldest_stream_of_a_peer_is_ended_if_there_are_too_many() {
        let all = ServedStreams::default();
        let begin = |node, stream_kind| ServedStream::begin(&all, NodeId::new(node), stream_kind).0;
        let (mut control, mut other) = (begin(1, StreamKind::Control), begin(2, StreamKind::Data));
        let mut streams: VecDeque<_> = (0..MAX_STREAMS).map(|_| begin(1, StreamKind::Data)).collect();
        assert!(streams.iter_mut().all(|stream| stream.replaced().now_or_never().is_none()));
        streams.push_back(begin(1, StreamKind::Data));
        let mut oldest = streams.pop_front().expect("there are some");
        assert!(oldest.replaced().now_or_never().is_some());
        drop(oldest);
        for stays in streams.iter_mut().chain([&mut control, &mut other]) {
            assert!(stays.replaced().now_or_never().is_none());
        }
        assert_eq!(loads(&all).len(), MAX_STREAMS + 2);
        drop((streams, control, other));
        assert!(loads(&all).is_empty());
    }

    #[test]
    fn removal_of_a_replica_is_reported_to_data_streams_only() {
        let all = ServedStreams::default();
        let key = ReplicaKey { group: LogId::new(3), replica: ReplicaId::new(4) };
        let begin = |(node, stream_kind)| ServedStream::begin(&all, NodeId::new(node), stream_kind);
        let [mut one, mut other, mut control] =
            [(1, StreamKind::Data), (2, StreamKind::Data), (1, StreamKind::Control)].map(begin);
        forget_replica(&all, key);
        assert_eq!((one.1.try_recv(), other.1.try_recv()), (Ok(key), Ok(key)));
        assert!(control.1.try_recv().is_err());
    }
}
