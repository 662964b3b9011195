//! Both ends of a call that carries a connection.
//!
//! ```text
//!   caller                         relay                        target
//!   pipe ══ carry ══ messages ══▶ carry ══ connection ═══════▶ an ordinary connection
//! ```
//!
//! The relay connects only to the nodes of its cluster, and only for them. With TLS it can neither read the bytes nor act
//! as the caller, because the handshake is between the two ends.

use std::io;
use std::sync::Arc;

use bytes::BytesMut;
use quipu_formats::peer::peers_client::PeersClient;
use quipu_formats::peer::refusal::Reason;
use quipu_formats::peer::{Refusal, RelayMessage};
use quipu_protocol::NodeId;
use quipu_protocol::environment::Connection;
use quipu_protocol::transport::{self, ChannelOptions};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::sync::{OwnedSemaphorePermit, mpsc};
use tokio_stream::wrappers::ReceiverStream;
use tonic::Streaming;

use super::MAX_RELAYS;
use crate::peers::bounds::{MAX_RELAYED, OPEN_TIMEOUT, RELAYED_BYTES, STREAM_QUEUE};
use crate::peers::{Peers, refusal};

impl Peers {
    /// Opens a connection to `target` through `relay`, which may use `spare_relays` further ones.
    pub(super) async fn connect_through(
        &self,
        relay: NodeId,
        target: NodeId,
        spare_relays: u32,
    ) -> io::Result<Box<dyn Connection>> {
        let failed = |reason: &str| io::Error::other(format!("node {relay} does not relay: {reason}"));
        let address = self.address(relay).ok_or_else(|| failed("its address is not known"))?;
        // Each relayed connection gets its own connection to the relay, so that entries do not delay votes.
        let channel = transport::channel(&self.environment, &address, ChannelOptions::to_node(relay))
            .map_err(|error| failed(&error.to_string()))?;
        let (outbound, messages) = mpsc::channel(STREAM_QUEUE);
        let opening = RelayMessage {
            from: Some(self.me()),
            to: relay.get(),
            target: target.get(),
            spare_relays,
            ..Default::default()
        };
        outbound.try_send(opening).map_err(|error| failed(&error.to_string()))?;

        let response = PeersClient::new(channel).relay(ReceiverStream::new(messages)).await;
        let mut inbound = response.map_err(|status| failed(&transport::cause_of(&status)))?.into_inner();
        let first = inbound.message().await.map_err(|status| failed(&transport::cause_of(&status)))?;
        if let Some(refusal) = first.ok_or_else(|| failed("it has ended the call"))?.refusal {
            return Err(failed(&refusal.message));
        }
        let (ours, theirs) = tokio::io::duplex(RELAYED_BYTES);
        self.spawn_carrier(Box::new(theirs), inbound, outbound, None);
        Ok(Box::new(ours))
    }

    /// Relays the connection that a peer's `opening` message asks for. If the peer was not `admitted`, or the
    /// target cannot be reached, it is sent a refusal instead. Returns the messages for the peer.
    pub async fn relay(
        &self,
        admitted: Result<(), Refusal>,
        opening: &RelayMessage,
        inbound: Streaming<RelayMessage>,
    ) -> ReceiverStream<RelayMessage> {
        let (outbound, messages) = mpsc::channel(STREAM_QUEUE);
        let connected = match admitted {
            Ok(()) => self.connect_for_peer(opening).await,
            Err(refusal) => Err(refusal),
        };
        let first = RelayMessage { refusal: connected.as_ref().err().cloned(), ..Default::default() };
        outbound.try_send(first).expect("a new channel has room");
        if let Ok((connection, permit)) = connected {
            self.spawn_carrier(connection, inbound, outbound, Some(permit));
        }
        ReceiverStream::new(messages)
    }

    async fn connect_for_peer(
        &self,
        opening: &RelayMessage,
    ) -> Result<(Box<dyn Connection>, OwnedSemaphorePermit), Refusal> {
        let target = NodeId::new(opening.target);
        let max_relays = opening.spare_relays.min(MAX_RELAYS - 1);
        let not_now = |reason: String| refusal(Reason::NotNow, reason);
        if !self.routes.is_enabled {
            return Err(not_now("raft.relay_connections is off".to_owned()));
        }
        let address = self.address(target).ok_or_else(|| not_now(format!("node {target}'s address is not known")))?;
        let permit = Arc::clone(&self.routes.relayed).try_acquire_owned();
        let permit = permit.map_err(|_| not_now(format!("it relays {MAX_RELAYED} connections already")))?;
        match self.environment.clock.timeout(OPEN_TIMEOUT, self.connect(&address, max_relays)).await {
            Ok(Ok(connection)) => Ok((connection, permit)),
            Ok(Err(error)) => Err(not_now(format!("{address}: {error}"))),
            Err(_) => Err(not_now(format!("{address} did not answer within {OPEN_TIMEOUT:?}"))),
        }
    }

    /// Starts a task that ends with the connection, with the call or with this node.
    fn spawn_carrier(
        &self,
        connection: Box<dyn Connection>,
        inbound: Streaming<RelayMessage>,
        outbound: mpsc::Sender<RelayMessage>,
        permit: Option<OwnedSemaphorePermit>,
    ) {
        let mut is_closed = self.is_closed.subscribe();
        let carrier = async move {
            tokio::select! {
                biased;
                _ = is_closed.wait_for(|is_closed| *is_closed) => {}
                () = outbound.closed() => {}
                () = carry(connection, inbound, &outbound) => {}
            }
            drop(permit);
        };
        self.environment.tasks.spawn("relayed-connection", Box::pin(carrier)).detach();
    }
}

/// Writes the data of `inbound` to `connection`, and sends what that returns, until one direction ends.
async fn carry(
    connection: Box<dyn Connection>,
    mut inbound: Streaming<RelayMessage>,
    outbound: &mpsc::Sender<RelayMessage>,
) {
    let (mut reader, mut writer) = tokio::io::split(connection);
    let write = async {
        while let Ok(Some(message)) = inbound.message().await {
            if writer.write_all(&message.data).await.is_err() {
                return;
            }
        }
    };
    let read = async {
        let mut buffer = BytesMut::with_capacity(RELAYED_BYTES);
        while let Ok(1..) = reader.read_buf(&mut buffer).await {
            let message = RelayMessage { data: buffer.split().freeze(), ..Default::default() };
            if outbound.send(message).await.is_err() {
                return;
            }
            if buffer.capacity() == 0 {
                buffer = BytesMut::with_capacity(RELAYED_BYTES);
            }
        }
    };
    tokio::select! {
        biased;
        () = write => {}
        () = read => {}
    }
}
