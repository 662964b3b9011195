//! Logins by SCRAM (RFC 5802), without channel binding.
//!
//! ```text
//!   client   n,,n=user,r=nonce                      c=biws,r=nonce+more,p=proof
//!   node                  r=nonce+more,s=salt,i=4096                       v=signature
//! ```
//!
//! An unknown user gets a salt too, and fails like one with a wrong secret. So does a user that has no credential of
//! the chosen mechanism.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use quipu_protocol::access::{ScramHash, ScramKeys, sha256};
use quipu_protocol::environment::{PeerIdentity, Random};
use quipu_protocol::{UserName, v1};

use super::connections::{Connection, Login, Rejection, Validity, VerifiedSecret};
use super::login::{TWO_CREDENTIALS, WRONG_SECRET};
use super::{Principal, Security};

const MALFORMED: &str =
    "invalid SCRAM message: expected RFC 5802, without channel binding and without another identity";

/// An exchange after the node's first message.
pub(crate) struct ScramExchange {
    hash: ScramHash,
    user: Option<UserName>,
    /// The GS2 header, as the client has to repeat it.
    binding: String,
    client_nonce: String,
    nonce: String,
    /// Both first messages, which the proof covers.
    transcript: String,
}

impl Security {
    /// Answers a client's first message.
    pub(crate) async fn begin_scram(
        &self,
        client: &Connection,
        hash: ScramHash,
        message: &[u8],
        random: &dyn Random,
        call: &str,
    ) -> Result<(ScramExchange, String), v1::Error> {
        let invalid = |reason| self.reject(client, None, call, &Rejection::Invalid(reason));
        if client.peer.get() != Some(&PeerIdentity::Anonymous) {
            return Err(invalid(TWO_CREDENTIALS));
        }
        let FirstMessage { header, bare, name, nonce: client_nonce } =
            FirstMessage::parse(message).ok_or_else(|| invalid(MALFORMED))?;
        // The user or its salt may be newer than this node's rules.
        if let Err(error) = self.catch_up().await
            && !self.has_fresh_rules()
        {
            return Err(error);
        }

        let rules = self.rules();
        // A comma and an equals sign in a name are escaped: RFC 5802, section 5.1.
        let user = name.replace("=2C", ",").replace("=3D", "=").parse().ok();
        let secret = user.as_ref().and_then(|user| rules.user(user)?.secret.as_ref());
        let (salt, iterations) = match secret.and_then(|(credentials, _)| credentials.get(hash)) {
            Some(keys) => (STANDARD.encode(&keys.salt), keys.iterations),
            None => {
                // Like a real salt, the invented one is the same for each attempt and on each node.
                let invented = sha256(format!("{:?} {name}", self.node.cluster()).as_bytes());
                (STANDARD.encode(invented), ScramKeys::of_nobody().iterations)
            }
        };
        let nonce = format!("{client_nonce}{:016x}{:016x}", random.next(), random.next());
        let answer = format!("r={nonce},s={salt},i={iterations}");
        let binding = STANDARD.encode(header);
        let transcript = format!("{bare},{answer}");
        Ok((ScramExchange { hash, user, binding, client_nonce: client_nonce.to_owned(), nonce, transcript }, answer))
    }

    /// Verifies a client's last message, and logs it in.
    pub(crate) async fn finish_scram(
        &self,
        client: &Connection,
        exchange: ScramExchange,
        message: &[u8],
        call: &str,
    ) -> Result<String, v1::Error> {
        match self.accept_proof(client, &exchange, message, call) {
            Ok(signature) => Ok(format!("v={}", STANDARD.encode(signature))),
            Err(rejection) => {
                let refusal = self.reject(client, exchange.user, call, &rejection);
                // Clients do not retry after "wrong secret". So a node that cannot confirm that its rules are the
                // newest reports that it is unavailable instead.
                self.catch_up().await?;
                Err(refusal)
            }
        }
    }

    /// Logs a client in if its last `message` proves its secret. Returns the node's signature.
    fn accept_proof(
        &self,
        client: &Connection,
        exchange: &ScramExchange,
        message: &[u8],
        call: &str,
    ) -> Result<Bytes, Rejection> {
        let (signed, proof) = exchange.proof_in(message).ok_or(Rejection::Invalid(MALFORMED))?;
        let name = exchange.user.as_ref().ok_or(Rejection::Invalid(WRONG_SECRET))?;
        let rules = self.rules();
        let user = rules.user(name);
        let (stored_key, signature) = self.limit_guesses(client, name, user, || {
            user?.secrets(self.clock.wall()).find_map(|(credentials, _)| {
                let keys = credentials.get(exchange.hash)?;
                let signature = keys.verify_proof(exchange.hash, signed.as_bytes(), &proof)?;
                Some((keys.stored_key.clone(), signature))
            })
        })?;
        let secret = VerifiedSecret { validity: Validity::WhileStored(stored_key), header: sha256(&proof) };
        self.accept_login(client, Login { principal: Principal::User(name.clone()), secret: Some(secret) }, call)?;
        Ok(signature)
    }
}

impl ScramExchange {
    /// Returns the AuthMessage and the proof, if `message` belongs to this exchange.
    fn proof_in(&self, message: &[u8]) -> Option<(String, Vec<u8>)> {
        let (front, proof) = str::from_utf8(message).ok()?.rsplit_once(",p=")?;
        let mut fields = front.split(',');
        let binding = fields.next()?.strip_prefix("c=")?;
        let nonce = fields.next()?.strip_prefix("r=")?;
        // librdkafka before 2.6.1 sends its own nonce twice.
        let is_own_nonce =
            nonce.strip_suffix(&self.nonce).is_some_and(|rest| rest.is_empty() || rest == self.client_nonce);
        if !is_own_nonce || binding != self.binding {
            return None;
        }
        let signed = format!("{},{front}", self.transcript);
        let proof = STANDARD.decode(proof).ok()?;
        Some((signed, proof))
    }
}

/// A client's first message. `header` is its GS2 header, and `bare` is the rest, which contains the name and the nonce.
struct FirstMessage<'a> {
    header: &'a str,
    bare: &'a str,
    name: &'a str,
    nonce: &'a str,
}

impl<'a> FirstMessage<'a> {
    fn parse(message: &'a [u8]) -> Option<Self> {
        let message = str::from_utf8(message).ok()?;
        let (identity, bare) = message.strip_prefix(['n', 'y'])?.strip_prefix(',')?.split_once(',')?;
        let mut fields = bare.split(',');
        let name = fields.next()?.strip_prefix("n=")?;
        let nonce = fields.next()?.strip_prefix("r=")?;
        let is_oneself = identity.is_empty() || identity.strip_prefix("a=") == Some(name);
        is_oneself.then_some(Self { header: message.strip_suffix(bare)?, bare, name, nonce })
    }
}
