//! A connection after the login: simple queries, and the two `COPY` modes in which a server sends.

use bytes::{BufMut as _, Bytes, BytesMut};
use quipu_sdk::Environment;

use super::conninfo::Conninfo;
use super::error::ConnectionError;
use super::login::{self, Mode};
use super::row::Row;
use crate::wire::{Fields, Frame, ServerError, Wire, WireError};

/// Most bytes of rows that [`Connection::query`] collects.
const MAX_RESULT_BYTES: usize = 64 << 20;

/// One step of the server's response to a command.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Response {
    /// A result set begins.
    Columns,
    /// A row of the current result set.
    Row(Row),
    /// The server starts to send data (CopyOutResponse).
    CopyOut,
    /// Both sides may send data from now on (CopyBothResponse).
    CopyBoth,
    /// A piece of data.
    CopyData(Bytes),
    /// The server's data has ended.
    CopyDone,
    /// A statement or a result set has ended, with this tag.
    Complete(String),
    /// The command has ended, and the next one may be sent.
    Ready,
}

/// A connection to a server. Dropping it closes the connection.
pub struct Connection {
    wire: Wire,
    server_version: String,
    in_hot_standby: Option<bool>,
    warning: Option<ServerError>,
    /// True from sending a command until its `Ready` is received.
    is_busy: bool,
}

impl Connection {
    /// Connects and logs in, within `connect_timeout`.
    pub async fn connect(info: &Conninfo, mode: Mode, environment: &Environment) -> Result<Self, ConnectionError> {
        let connect = async {
            let wire = login::open(info, mode, environment).await?;
            let mut connection =
                Self { wire, server_version: String::new(), in_hot_standby: None, warning: None, is_busy: true };
            connection.finish().await?;
            Ok(connection)
        };
        let limit = info.connect_timeout;
        environment.clock.timeout(limit, connect).await.unwrap_or(Err(ConnectionError::Timeout(limit)))
    }

    /// The parameter `server_version`, such as `15.4 (Debian 15.4-1)`. See [`major_version`].
    pub fn server_version(&self) -> &str {
        &self.server_version
    }

    /// True if the server is in recovery. `None` before PostgreSQL 14, which does not report it.
    pub const fn in_hot_standby(&self) -> Option<bool> {
        self.in_hot_standby
    }

    /// Last warning of the last command. For example, the server warns if a commit's wait for its standby was canceled.
    pub const fn warning(&self) -> Option<&ServerError> {
        self.warning.as_ref()
    }

    /// Runs a command, and returns the rows of all its results. The connection stays usable after an `ERROR`.
    pub async fn query(&mut self, command: &str) -> Result<Vec<Row>, ConnectionError> {
        self.send(command).await?;
        self.finish().await
    }

    /// Runs a command that returns exactly one row.
    pub async fn query_row(&mut self, command: &str) -> Result<Row, ConnectionError> {
        let rows = <[Row; 1]>::try_from(self.query(command).await?);
        let [row] = rows.map_err(|rows| ConnectionError::Result(format!("{command}: {} rows, not 1", rows.len())))?;
        Ok(row)
    }

    /// Sends a command. [`next`](Self::next) returns its responses, up to [`Response::Ready`].
    /// First discards the remaining responses to the previous command, which must not be in a `COPY`.
    pub async fn send(&mut self, command: &str) -> Result<(), ConnectionError> {
        self.finish().await?;
        self.is_busy = true;
        self.warning = None;
        self.wire.queue(b'Q', |body| {
            body.put_slice(command.as_bytes());
            body.put_u8(0);
        });
        Ok(self.wire.flush().await?)
    }

    /// Waits for the next response. Dropping the future loses nothing.
    pub async fn next(&mut self) -> Result<Response, ConnectionError> {
        loop {
            let frame = self.wire.receive().await?;
            if let Some(response) = self.interpret(frame)? {
                return Ok(response);
            }
        }
    }

    /// Returns the next response if it has been read already.
    pub fn buffered(&mut self) -> Result<Option<Response>, ConnectionError> {
        while let Some(frame) = self.wire.buffered()? {
            if let Some(response) = self.interpret(frame)? {
                return Ok(Some(response));
            }
        }
        Ok(None)
    }

    /// Sends the data that `write` appends to the buffer, after [`Response::CopyBoth`].
    pub async fn send_copy_data(&mut self, write: impl FnOnce(&mut BytesMut)) -> Result<(), ConnectionError> {
        self.wire.queue(b'd', write);
        Ok(self.wire.flush().await?)
    }

    /// Ends a CopyBoth whose [`Response::CopyDone`] was received. Returns the rows that follow.
    pub async fn finish_copy(&mut self) -> Result<Vec<Row>, ConnectionError> {
        self.wire.queue(b'c', |_| {});
        self.wire.flush().await?;
        self.finish().await
    }

    /// Ends the connection, so that the server logs no lost connection.
    pub async fn close(mut self) -> Result<(), ConnectionError> {
        self.wire.queue(b'X', |_| {});
        Ok(self.wire.flush().await?)
    }

    /// Returns the remaining rows of the present command.
    async fn finish(&mut self) -> Result<Vec<Row>, ConnectionError> {
        let mut rows = Vec::new();
        let mut bytes = 0;
        while self.is_busy {
            let frame = self.wire.receive().await?;
            bytes += frame.body.len() + size_of::<Row>();
            if bytes > MAX_RESULT_BYTES {
                return Err(ConnectionError::Result(format!("more than {MAX_RESULT_BYTES} bytes")));
            }
            match self.interpret(frame)? {
                Some(Response::Row(row)) => rows.push(row),
                Some(Response::CopyOut | Response::CopyBoth) => return Err(ConnectionError::Result("a COPY".into())),
                _ => {}
            }
        }
        Ok(rows)
    }

    /// Converts a message into a response. Returns `None` for a message that may arrive at any time, such as a notice
    /// or a changed parameter. An error message of the server becomes an `Err`.
    fn interpret(&mut self, Frame { kind, body }: Frame) -> Result<Option<Response>, ConnectionError> {
        Ok(Some(match kind {
            b'd' => Response::CopyData(body),
            b'c' => Response::CopyDone,
            b'H' => Response::CopyOut,
            b'W' => Response::CopyBoth,
            b'T' => Response::Columns,
            b'D' => Response::Row(Row::decode(body)?),
            b'C' => Response::Complete(Fields::new(body).string()?),
            b'Z' => {
                self.is_busy = false;
                Response::Ready
            }
            b'E' => return Err(ConnectionError::Server(ServerError::decode(body)?)),
            b'N' => {
                let notice = ServerError::decode(body)?;
                tracing::debug!("PostgreSQL reported {notice}");
                if notice.severity == "WARNING" {
                    self.warning = Some(notice);
                }
                return Ok(None);
            }
            b'S' => {
                let mut fields = Fields::new(body);
                match fields.string()?.as_str() {
                    "server_version" => self.server_version = fields.string()?,
                    "in_hot_standby" => self.in_hot_standby = Some(fields.string()? == "on"),
                    _ => {}
                }
                return Ok(None);
            }
            // These are the key for cancellations, a notification, and the response to an empty query.
            b'K' | b'A' | b'I' => return Ok(None),
            _ => return Err(WireError::Unexpected { kind, during: "a command" }.into()),
        }))
    }
}

/// Returns the major version in a `server_version`, such as 18 for `18beta1`; 0 if there is none.
pub fn major_version(server_version: &str) -> u32 {
    server_version
        .split(|character: char| !character.is_ascii_digit())
        .next()
        .and_then(|major| major.parse().ok())
        .unwrap_or(0)
}
