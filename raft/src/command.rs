//! Commands, encoded as their entries are stored.

use bytes::Bytes;
use prost::Message;

/// Protobuf key of `command` in `quipu.stored.v1.Entry`: field 3, length-delimited.
const KEY: u8 = 3 << 3 | 2;

/// A command for a group's state machine, encoded once as the entry that stores it. The same bytes
/// go to the leader's journal and to every follower.
// A command can have megabytes, so `Debug` shows only its length.
#[derive(Clone, PartialEq, Eq, derive_more::Debug, derive_more::Display)]
#[debug("Command({} B)", self.length())]
#[display("{self:?}")]
pub struct Command {
    /// An encoded `quipu.stored.v1.Entry`.
    stored: Bytes,
    /// Offset of the command in `stored`. The command extends to the end.
    start: usize,
}

impl Command {
    /// Encodes `message`, a command for a state machine.
    pub fn encode(message: &impl Message) -> Self {
        let length = message.encoded_len();
        let mut stored = Vec::with_capacity(start(length) + length);
        stored.push(KEY);
        message.encode_length_delimited(&mut stored).expect("a vector grows");
        Self { stored: stored.into(), start: start(length) }
    }

    /// Wraps the command `body`, which is the only field of the encoded entry `stored`.
    pub(crate) fn of_stored(stored: Bytes, body: &Bytes) -> Self {
        let start = start(body.len());
        assert_eq!(stored.len(), start + body.len(), "an entry has more than its command");
        Self { stored, start }
    }

    /// Bytes that the state machine applies.
    pub fn body(&self) -> Bytes {
        self.stored.slice(self.start..)
    }

    /// Length of the body in bytes.
    pub(crate) fn length(&self) -> usize {
        self.stored.len() - self.start
    }

    /// Encoded entry that holds the command.
    pub(crate) fn into_stored(self) -> Bytes {
        self.stored
    }
}

/// Wraps a command that is already encoded.
impl From<Bytes> for Command {
    fn from(body: Bytes) -> Self {
        let start = start(body.len());
        let mut stored = Vec::with_capacity(start + body.len());
        stored.push(KEY);
        prost::encode_length_delimiter(body.len(), &mut stored).expect("a vector grows");
        stored.extend_from_slice(&body);
        Self { stored: stored.into(), start }
    }
}

/// Offset of a command of `length` bytes in its encoded entry.
fn start(length: usize) -> usize {
    1 + prost::length_delimiter_len(length)
}

#[cfg(test)]
mod tests {
    use quipu_formats::stored;

    use super::*;

    #[test]
    fn command_is_encoded_in_its_stored_form() {
        for length in [0, 1, 127, 128, 16_383, 16_384, 3_000_000] {
            let message = stored::TracedCommand { trace: vec![7; length].into() };
            let body = Bytes::from(message.encode_to_vec());
            let entry = stored::Entry { payload: Some(stored::entry::Payload::Command(body.clone())) };
            let command = Command::encode(&message);
            assert_eq!(command.body(), body);
            assert_eq!(command.length(), body.len());
            assert_eq!(command, Command::from(body.clone()));
            let stored = Bytes::from(entry.encode_to_vec());
            assert_eq!(command, Command::of_stored(stored.clone(), &body));
            assert_eq!(command.into_stored(), stored);
        }
    }
}
