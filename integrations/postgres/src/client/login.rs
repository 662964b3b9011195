//! Opening a connection: the socket, TLS, the startup message and authentication.

use std::os::unix::fs::PermissionsExt as _;
use std::{fs, io};

use bytes::{BufMut as _, Bytes};
use postgres_protocol::authentication::{md5_hash, sasl};
use quipu_sdk::Environment;
use quipu_sdk::environment::Connection;
use tokio::net::UnixStream;

use super::conninfo::{ChannelBinding, Conninfo, SslMode};
use super::error::ConnectionError;
use super::{syntax, tls};
use crate::report::with_sources;
use crate::wire::{Fields, PROTOCOL_VERSION, ServerError, TLS_REQUEST, Wire, WireError};

/// Largest message from a server. WAL and base backups arrive in pieces of at most 128 KiB.
const MAX_BODY_BYTES: usize = 16 << 20;

/// SQLSTATE for a connection that `pg_hba.conf` does not admit. That may depend on the transport.
const NO_MATCHING_HBA_LINE: &str = "28000";

// These are the codes of the authentication messages.
const OK: u32 = 0;
const CLEARTEXT: u32 = 3;
const MD5: u32 = 5;
const SASL: u32 = 10;
const SASL_CONTINUE: u32 = 11;
const SASL_FINAL: u32 = 12;

/// Kind of a connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Mode {
    /// SQL, in the database `dbname`.
    Sql,
    /// SQL through a WAL sender. It needs `REPLICATION`, and works while waiting commits use up `max_connections`.
    SenderSql,
    /// Commands of physical replication, and `SHOW`.
    Replication,
}

/// Connects and authenticates. The server's parameters follow on the returned wire.
pub(super) async fn open(info: &Conninfo, mode: Mode, environment: &Environment) -> Result<Wire, ConnectionError> {
    let login = Login { info, mode, environment };
    let (preferred, fallback) = match info.sslmode {
        _ if info.is_unix_socket() => (Transport::Plain, None),
        SslMode::Disable => (Transport::Plain, None),
        SslMode::Allow => (Transport::Plain, Some(Transport::Tls)),
        SslMode::Prefer => (Transport::Tls, Some(Transport::Plain)),
        SslMode::Require | SslMode::VerifyCa | SslMode::VerifyFull => (Transport::Tls, None),
    };
    let error = match login.attempt(preferred).await {
        Ok(wire) => return Ok(wire),
        Err(error) => error,
    };
    let Some(fallback) = fallback else { return Err(error) };
    if matches!(error, ConnectionError::Tls(_)) {
        let reason = with_sources(&error);
        tracing::warn!("connecting to {info} without TLS, which sslmode=require would prevent: {reason}");
    } else if !error.has_code(NO_MATCHING_HBA_LINE) {
        return Err(error);
    }
    match login.attempt(fallback).await {
        // The first error says more than a rejection of the fallback.
        Err(fallback_error) if fallback_error.has_code(NO_MATCHING_HBA_LINE) => Err(error),
        outcome => outcome,
    }
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Transport {
    Plain,
    Tls,
}

struct Login<'a> {
    info: &'a Conninfo,
    mode: Mode,
    environment: &'a Environment,
}

impl Login<'_> {
    /// Connects over `transport`, and logs in.
    async fn attempt(&self, transport: Transport) -> Result<Wire, ConnectionError> {
        let address = self.info.address();
        let stream = self.connect(&address).await.map_err(|source| ConnectionError::Connect { address, source })?;
        let mut wire = Wire::new(stream, MAX_BODY_BYTES);
        let mut binding = None;
        if transport == Transport::Tls {
            wire.queue_startup(|body| body.put_u32(TLS_REQUEST));
            wire.flush().await?;
            match wire.receive_byte().await? {
                b'S' => {
                    let (stream, hash) = tls::handshake(wire.into_stream()?, self.info).await?;
                    wire = Wire::new(stream, MAX_BODY_BYTES);
                    binding = hash;
                }
                b'N' if self.info.sslmode < SslMode::Require => {}
                b'N' => return Err(ConnectionError::NoTls),
                // The server cannot start a process. Its message is not authenticated, and is not shown.
                b'E' => return Err(WireError::Closed.into()),
                kind => return Err(WireError::Unexpected { kind, during: "the start of TLS" }.into()),
            }
        }
        self.queue_startup(&mut wire);
        if self.info.channel_binding == ChannelBinding::Disable {
            binding = None;
        }
        self.authenticate(&mut wire, binding).await?;
        Ok(wire)
    }

    async fn connect(&self, address: &str) -> io::Result<Box<dyn Connection>> {
        if self.info.is_unix_socket() {
            return Ok(Box::new(UnixStream::connect(address).await?));
        }
        self.environment.network.connect(address).await
    }

    fn queue_startup(&self, wire: &mut Wire) {
        let info = self.info;
        let mut parameters = vec![["user", &info.user], ["application_name", &info.application_name]];
        match self.mode {
            Mode::Sql => parameters.extend([["database", &info.dbname], ["client_encoding", "UTF8"]]),
            Mode::SenderSql => {
                parameters.extend([
                    ["database", &info.dbname],
                    ["client_encoding", "UTF8"],
                    ["replication", "database"],
                ]);
            }
            Mode::Replication => parameters.push(["replication", "true"]),
        }
        if let Some(options) = info.options.as_deref() {
            parameters.push(["options", options]);
        }
        wire.queue_startup(|body| {
            body.put_u32(PROTOCOL_VERSION);
            for text in parameters.into_iter().flatten().chain([""]) {
                body.put_slice(text.as_bytes());
                body.put_u8(0);
            }
        });
    }

    /// Answers the server's request for authentication. `binding` is the data for channel binding, if that can be used.
    async fn authenticate(&self, wire: &mut Wire, binding: Option<Vec<u8>>) -> Result<(), ConnectionError> {
        let (code, mut request) = exchange(wire).await?;
        if code != SASL {
            self.check_binding_is_optional()?;
        }
        match code {
            OK => return Ok(()),
            CLEARTEXT => queue_password(wire, &self.password()?),
            MD5 => {
                let salt = request.u32()?.to_be_bytes();
                queue_password(wire, &md5_hash(self.info.user.as_bytes(), self.password()?.as_bytes(), salt));
            }
            SASL => self.scram(wire, request, binding).await?,
            _ => {
                let reason = format!("unsupported authentication method {code}: use scram-sha-256 in pg_hba.conf");
                return Err(ConnectionError::Login(reason));
            }
        }
        exchange_expecting(wire, OK).await.map(drop)
    }

    async fn scram(&self, wire: &mut Wire, mut offer: Fields, binding: Option<Vec<u8>>) -> Result<(), ConnectionError> {
        let offers_binding =
            std::iter::from_fn(|| offer.string().ok()).any(|mechanism| mechanism == sasl::SCRAM_SHA_256_PLUS);
        let (mechanism, binding) = match binding {
            Some(hash) if offers_binding => {
                (sasl::SCRAM_SHA_256_PLUS, sasl::ChannelBinding::tls_server_end_point(hash))
            }
            Some(_) => (sasl::SCRAM_SHA_256, sasl::ChannelBinding::unrequested()),
            None => (sasl::SCRAM_SHA_256, sasl::ChannelBinding::unsupported()),
        };
        if mechanism != sasl::SCRAM_SHA_256_PLUS {
            self.check_binding_is_optional()?;
        }
        let failed = |error| ConnectionError::Login(format!("the SCRAM exchange failed: {error}"));
        let mut scram = sasl::ScramSha256::new(self.password()?.as_bytes(), binding);
        wire.queue(b'p', |body| {
            body.put_slice(mechanism.as_bytes());
            body.put_u8(0);
            body.put_u32(u32::try_from(scram.message().len()).expect("the first SCRAM message is short"));
            body.put_slice(scram.message());
        });
        let challenge = exchange_expecting(wire, SASL_CONTINUE).await?;
        scram.update(&challenge).map_err(failed)?;
        wire.queue(b'p', |body| body.put_slice(scram.message()));
        let signature = exchange_expecting(wire, SASL_FINAL).await?;
        scram.finish(&signature).map_err(failed)
    }

    /// Fails if the connection string requires channel binding. Called before a login that has none.
    fn check_binding_is_optional(&self) -> Result<(), ConnectionError> {
        if self.info.channel_binding == ChannelBinding::Require {
            let reason = "channel_binding=require needs TLS, an RSA or ECDSA certificate, and scram-sha-256";
            return Err(ConnectionError::Login(reason.into()));
        }
        Ok(())
    }

    fn password(&self) -> Result<String, ConnectionError> {
        let missing = "the server requires a password: set passfile or PGPASSWORD, or add a line to ~/.pgpass";
        self.info.password.clone().or_else(|| self.saved_password()).ok_or(ConnectionError::Login(missing.into()))
    }

    /// Looks the password up in the password file. Reads the file for each login, so that the password can change while
    /// a receiver runs. A file that is missing or unreadable has no password, as in libpq.
    fn saved_password(&self) -> Option<String> {
        let info = self.info;
        let path = self.info.passfile.as_ref()?;
        if fs::metadata(path).ok()?.permissions().mode() & 0o077 != 0 {
            tracing::warn!("ignoring {}, which other users can access: set its mode to 0600", path.display());
            return None;
        }
        let file = fs::read_to_string(path).ok()?;
        let port = info.port.to_string();
        let database = if self.mode == Mode::Replication { "replication" } else { &info.dbname };
        let find = |host| syntax::password_in(&file, [host, &port, database, &info.user]);
        find(&info.host).or_else(|| find("localhost").filter(|_| info.is_unix_socket()))
    }
}

fn queue_password(wire: &mut Wire, password: &str) {
    wire.queue(b'p', |body| {
        body.put_slice(password.as_bytes());
        body.put_u8(0);
    });
}

/// Sends the queued message. Returns the code and the fields of the next authentication message.
async fn exchange(wire: &mut Wire) -> Result<(u32, Fields), ConnectionError> {
    wire.flush().await?;
    let frame = wire.receive().await?;
    match frame.kind {
        b'R' => {
            let mut fields = Fields::new(frame.body);
            Ok((fields.u32()?, fields))
        }
        b'E' => Err(ConnectionError::Server(ServerError::decode(frame.body)?)),
        _ => Err(frame.unexpected("the login").into()),
    }
}

/// Sends the queued message. Returns the data of the next authentication message, which must have the code `expected`.
async fn exchange_expecting(wire: &mut Wire, expected: u32) -> Result<Bytes, ConnectionError> {
    match exchange(wire).await? {
        (code, fields) if code == expected => Ok(fields.rest()),
        (code, _) => Err(ConnectionError::Login(format!("the server sent authentication code {code}, not {expected}"))),
    }
}
