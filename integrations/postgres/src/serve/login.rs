//! The start of a connection: encryption, the startup message and authentication. The caller limits its time.

use std::sync::Arc;

use bytes::{BufMut as _, Bytes};
use quipu_sdk::Environment;
use quipu_sdk::environment::Connection;

use super::config::ServeConfig;
use super::error::ServeError;
use super::peer::{Peer, put_string};
use super::scram::{self, Verifier};
use crate::wire::{Fields, GSS_REQUEST, PROTOCOL_VERSION, TLS_REQUEST, Wire};

/// Largest message from a client. The longest is a command with a label of 1 KiB.
const MAX_BODY_BYTES: usize = 8 << 10;
const CANCEL_REQUEST: u32 = 80_877_102;

// These are the codes of the authentication messages.
const OK: u32 = 0;
const SASL: u32 = 10;
const SASL_CONTINUE: u32 = 11;
const SASL_FINAL: u32 = 12;

/// Returns the authenticated client; `None` for a request to cancel, which is ignored.
pub(super) async fn accept(
    stream: Box<dyn Connection>,
    config: &ServeConfig,
    environment: &Environment,
) -> Result<Option<Peer>, ServeError> {
    let mut wire = Wire::new(stream, MAX_BODY_BYTES);
    // Each kind of encryption may be requested once. A repetition counts as an unknown version.
    let mut has_requested_tls = false;
    let mut has_requested_gss = false;
    let (version, parameters) = loop {
        let mut fields = Fields::new(wire.receive_startup().await?);
        match (fields.u32()?, &config.tls) {
            (CANCEL_REQUEST, _) => return Ok(None),
            (TLS_REQUEST, Some(tls)) if !has_requested_tls => {
                has_requested_tls = true;
                has_requested_gss = true;
                wire.queue_byte(b'S');
                wire.flush().await?;
                let stream = tls.acceptor.accept(wire.into_stream()?).await.map_err(ServeError::Tls)?;
                wire = Wire::new(Box::new(stream), MAX_BODY_BYTES);
                continue;
            }
            (TLS_REQUEST, None) if !has_requested_tls => has_requested_tls = true,
            (GSS_REQUEST, _) if !has_requested_gss => has_requested_gss = true,
            (version, _) => break (version, fields),
        }
        wire.queue_byte(b'N');
        wire.flush().await?;
    };
    let mut peer = Peer { wire, clock: Arc::clone(&environment.clock), timeout: config.client_timeout };
    let outcome = async {
        negotiate(&mut peer, version, parameters)?;
        if config.tls.is_some() && !has_requested_tls {
            return Err(ServeError::TlsRequired);
        }
        if let Some(verifier) = &config.password {
            let binding = config.tls.as_ref().and_then(|tls| tls.binding.as_deref());
            authenticate(&mut peer, verifier, binding, environment).await?;
        }
        queue_request(&mut peer, OK, "");
        Ok(())
    };
    let outcome = outcome.await;
    peer.conclude(outcome).await?;
    Ok(Some(peer))
}

/// Checks the startup message. Queues NegotiateProtocolVersion for a client that asks for more than 3.0.
fn negotiate(peer: &mut Peer, version: u32, mut parameters: Fields) -> Result<(), ServeError> {
    if version >> 16 != PROTOCOL_VERSION >> 16 {
        return Err(ServeError::Version(version));
    }
    let mut is_replication = false;
    let mut extensions = Vec::new();
    loop {
        let name = parameters.string()?;
        if name.is_empty() {
            break;
        }
        let value = parameters.string()?.to_ascii_lowercase();
        if name == "replication" {
            is_replication = ["true", "on", "yes", "1"].contains(&value.as_str());
        } else if name.starts_with("_pq_.") {
            extensions.push(name);
        }
    }
    if version != PROTOCOL_VERSION || !extensions.is_empty() {
        peer.wire.queue(b'v', |body| {
            body.put_u32(PROTOCOL_VERSION);
            body.put_u32(u32::try_from(extensions.len()).expect("a startup message is short"));
            for name in &extensions {
                put_string(body, name);
            }
        });
    }
    if is_replication { Ok(()) } else { Err(ServeError::NotReplication) }
}

/// Runs the server's side of SCRAM. `binding` is the data for channel binding, if the certificate has any.
async fn authenticate(
    peer: &mut Peer,
    verifier: &Verifier,
    binding: Option<&[u8]>,
    environment: &Environment,
) -> Result<(), ServeError> {
    // Each mechanism ends with a zero byte, and so does their list.
    let mut offer = format!("{}\0\0", scram::UNBOUND);
    if binding.is_some() {
        offer = format!("{}\0{offer}", scram::BOUND);
    }
    queue_request(peer, SASL, &offer);
    let mut initial = Fields::new(response(peer).await?);
    let mechanism = initial.string()?;
    let length = initial.u32()?;
    let nonce = format!("{:016x}{:016x}", environment.random.next(), environment.random.next());
    let exchange = verifier.begin(&mechanism, &initial.bytes(length as usize)?, binding, &nonce)?;
    queue_request(peer, SASL_CONTINUE, exchange.challenge());
    let signature = exchange.finish(&response(peer).await?)?;
    queue_request(peer, SASL_FINAL, &signature);
    Ok(())
}

fn queue_request(peer: &mut Peer, code: u32, data: &str) {
    peer.wire.queue(b'R', |body| {
        body.put_u32(code);
        body.put_slice(data.as_bytes());
    });
}

/// Sends the queued request, and returns the body of the client's response.
async fn response(peer: &mut Peer) -> Result<Bytes, ServeError> {
    peer.flush().await?;
    let frame = peer.wire.receive().await?;
    if frame.kind == b'p' { Ok(frame.body) } else { Err(frame.unexpected("the login").into()) }
}
