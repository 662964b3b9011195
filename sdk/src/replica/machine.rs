//! The interface that a replicated state implements.

use std::error::Error;
use std::io::{self, Read, Write};

use quipu_protocol::Offset;

use crate::{ReadRecord, ResyncPosition};

/// Any error.
pub type BoxError = Box<dyn Error + Send + Sync>;

/// A state that is made of a log's records, in their order, and of nothing else.
///
/// ```text
///   checkpoint ─▶ restore ─┐
///   record ─▶ decode ─▶ apply ─▶ commit ─▶ the output for the proposer, the state for reads
///                          └─▶ image ─▶ checkpoint
/// ```
///
/// `apply`, `restore` and `commit` may block, and delay no other task. They run one at a time. A panic
/// in `decode`, `apply`, `commit` or `fingerprint` stops the replica.
pub trait StateMachine: Sized + Send + 'static {
    /// A decoded record.
    type Command;
    /// Result of a command, which its proposer gets.
    type Output: Send + 'static;

    /// Returns another instance with the state before the first record. It shares nothing with this one.
    ///
    /// Each new checkpoint is [restored](Self::restore) into such an instance, as a trial, and is stored only if that
    /// succeeds. A replica also restores its [`image`](Self::image) in order to begin again with the first record.
    /// [`apply`](Self::apply) and [`commit`](Self::commit) are never called on it.
    ///
    /// # Errors
    /// The checkpoint is not stored, and is tried again later.
    fn empty(&self) -> Result<Self, BoxError>;

    /// Decodes a record. It should be quick: a proposer calls it too, with the offset 0, before it
    /// appends the command.
    ///
    /// # Errors
    /// An error stops this replica before the record. A record is never skipped.
    fn decode(record: &ReadRecord) -> Result<Self::Command, BoxError>;

    /// Applies a command. Every replica has to reach the same state: use no clock, no random numbers
    /// and no iteration order of a hash map. For the time, let `decode` put the record's
    /// [`timestamp`](ReadRecord::timestamp) into the command. To refuse a command, return an output that says so.
    fn apply(&mut self, command: Self::Command) -> Self::Output;

    /// Returns a view of the present state, from which a checkpoint is written while `apply` continues.
    /// Commands wait for this call: clone an `Arc` or a persistent structure, or open a database's
    /// snapshot.
    fn image(&self) -> Image;

    /// Replaces the whole state by the bytes that an [`image`](Self::image) has written.
    ///
    /// # Errors
    /// After an error or a panic, the method is called again: with an older checkpoint, or with an empty state if the
    /// log still has all its records. If there is neither, the replica stops. No read sees the state in between.
    fn restore(&mut self, input: &mut dyn Read) -> Result<(), BoxError>;

    /// Returns the position of the last [`commit`](Self::commit), for a state on disk. Called once, at
    /// the start. Default: `None`, which stands for an empty state.
    fn position(&self) -> Option<ResyncPosition> {
        None
    }

    /// Ends a series of `apply` calls, or a `restore`. A state on disk commits its transaction here,
    /// with `position` in it. Outputs and reads wait for this call. Default: does nothing.
    ///
    /// # Errors
    /// An error stops the replica. Report a failed write of `apply` here too.
    fn commit(&mut self, position: ResyncPosition) -> Result<(), BoxError> {
        let _ = position;
        Ok(())
    }

    /// Returns a view whose bytes are hashed to [compare](crate::Replica::diverged) replicas, and to check a restored
    /// state. Equal states have to write equal bytes, or no checkpoint is stored. Default: the [`image`](Self::image).
    /// Override it if that iterates over a hash map, if its format changes, or if a running checksum is cheaper.
    fn fingerprint(&self) -> Image {
        self.image()
    }
}

/// A state as of one moment, and the function that writes it.
#[derive(derive_more::Debug)]
#[debug("Image {{ .. }}")]
pub struct Image(Box<Writing>);

type Writing = dyn FnOnce(&mut dyn Write) -> io::Result<()> + Send;

impl Image {
    /// Creates an image of `view`. Later, `write` may be called on a thread for blocking work. Its output
    /// is buffered.
    ///
    /// ```
    /// # use std::{collections::BTreeMap, sync::Arc};
    /// # let map: Arc<BTreeMap<String, String>> = Arc::default();
    /// let image = quipu_sdk::Image::new(Arc::clone(&map), |map, output| serde_json::to_writer(output, &*map));
    /// ```
    pub fn new<V: Send + 'static, E: Into<BoxError>>(
        view: V,
        write: impl FnOnce(V, &mut dyn Write) -> Result<(), E> + Send + 'static,
    ) -> Self {
        Self(Box::new(|output| write(view, output).map_err(io::Error::other)))
    }

    /// Writes the state, for example in a test of [`StateMachine::restore`].
    pub fn write_to(self, output: &mut dyn Write) -> io::Result<()> {
        (self.0)(output)
    }
}

/// An image that is encoded already.
impl From<Vec<u8>> for Image {
    fn from(bytes: Vec<u8>) -> Self {
        Self::new(bytes, |bytes, output| output.write_all(&bytes))
    }
}

/// A state machine during a read. Dereferences to it.
#[derive(derive_more::Deref, Debug)]
pub struct View<M> {
    #[deref]
    pub(super) machine: M,
    pub(super) next: Offset,
    /// False during a change, and after one that did not finish.
    pub(super) is_valid: bool,
}

impl<M> View<M> {
    /// Offset of the first record that the state does not include, for
    /// [`propose_at`](crate::Replica::propose_at).
    pub const fn next_offset(&self) -> Offset {
        self.next
    }
}
