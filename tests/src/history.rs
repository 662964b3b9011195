//! A state machine that keeps all its commands. A lost, repeated or reordered one shows in its state.

use std::io::{self, Read};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use quipu_sdk::{BoxError, Image, ReadRecord, ResyncPosition, StateMachine, View};

use crate::Gate;
use crate::gate::Passage;

/// The applied commands, each a line of UTF-8. The output of a command is `INDEX:COMMAND`.
///
/// A clone has the position of the last commit, like a state on disk.
#[derive(Clone, Default)]
pub struct History {
    commands: Vec<String>,
    committed: Option<ResyncPosition>,
    /// A fault of a step, once the state has so many commands.
    fault: Option<(Step, usize, Fault)>,
    /// Index of a command that is applied wrongly.
    altered: Option<usize>,
    /// A command with which no checkpoint can be restored.
    unreadable: Option<&'static str>,
    /// While it is set, images and fingerprints have a command that no record has added.
    is_damaged: Arc<AtomicBool>,
}

/// A step of a [`History`] that can have a fault.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Step {
    /// [`StateMachine::apply`]. Its failure is a panic.
    Apply,
    /// [`StateMachine::commit`].
    Commit,
    /// [`StateMachine::restore`].
    Restore,
    /// The writing of an [`Image`].
    WriteImage,
    /// The writing of a [fingerprint](StateMachine::fingerprint).
    WriteFingerprint,
}

#[derive(Clone)]
enum Fault {
    Fail,
    Block(Arc<Passage>),
}

impl History {
    /// A record that cannot be decoded.
    pub const UNDECODABLE: &[u8] = b"\xff";

    /// An empty state whose `step` fails once it has `commands` commands.
    pub fn failing(step: Step, commands: usize) -> Self {
        Self { fault: Some((step, commands, Fault::Fail)), ..Self::default() }
    }

    /// An empty state whose `step` blocks its thread until the gate is dropped.
    pub fn blocking(step: Step) -> (Self, Gate) {
        let (gate, passage) = Gate::closed();
        (Self { fault: Some((step, 0, Fault::Block(Arc::new(passage)))), ..Self::default() }, gate)
    }

    /// An empty state that differs from all others from the command with this index on.
    pub fn diverging(index: usize) -> Self {
        Self { altered: Some(index), ..Self::default() }
    }

    /// An empty state that applies `command`, but restores no checkpoint that has it, like an older version.
    pub fn unable_to_restore(command: &'static str) -> Self {
        Self { unreadable: Some(command), ..Self::default() }
    }

    /// Returns the commands of a state, as the argument of `read` or `peek`.
    pub fn commands(view: &View<Self>) -> Vec<String> {
        view.commands.clone()
    }

    /// Changes the state without a record, like a flipped bit on a disk.
    pub fn damage(&self) {
        self.is_damaged.store(true, Ordering::SeqCst);
    }

    fn image_in(&self, step: Step) -> Image {
        let mut history = self.clone();
        if self.is_damaged.load(Ordering::SeqCst) {
            history.commands.push("damage".to_owned());
        }
        Image::new(history, move |history, output| -> Result<(), BoxError> {
            history.begin(step)?;
            output.write_all(history.commands.join("\n").as_bytes())?;
            Ok(())
        })
    }

    fn begin(&self, step: Step) -> Result<(), BoxError> {
        match self.fault.as_ref().filter(|(faulty, commands, _)| *faulty == step && self.commands.len() >= *commands) {
            Some((.., Fault::Fail)) => return Err(format!("the test lets {step:?} fail").into()),
            Some((.., Fault::Block(passage))) => passage.pass(),
            None => {}
        }
        Ok(())
    }
}

impl StateMachine for History {
    type Command = String;
    type Output = String;

    fn empty(&self) -> Result<Self, BoxError> {
        Ok(Self { unreadable: self.unreadable, ..Self::default() })
    }

    fn decode(record: &ReadRecord) -> Result<String, BoxError> {
        Ok(String::from_utf8(record.value.as_deref().unwrap_or_default().to_vec())?)
    }

    fn apply(&mut self, command: String) -> String {
        self.begin(Step::Apply).expect("a command is applied");
        let index = self.commands.len();
        let output = format!("{index}:{command}");
        self.commands.push(if self.altered == Some(index) { "altered".to_owned() } else { command });
        output
    }

    fn image(&self) -> Image {
        self.image_in(Step::WriteImage)
    }

    fn fingerprint(&self) -> Image {
        self.image_in(Step::WriteFingerprint)
    }

    fn restore(&mut self, input: &mut dyn Read) -> Result<(), BoxError> {
        self.begin(Step::Restore)?;
        self.commands = io::read_to_string(input)?.lines().map(str::to_owned).collect();
        if let Some(command) =
            self.unreadable.filter(|unreadable| self.commands.iter().any(|applied| applied == unreadable))
        {
            return Err(format!("this version cannot restore {command:?}").into());
        }
        Ok(())
    }

    fn position(&self) -> Option<ResyncPosition> {
        self.committed
    }

    fn commit(&mut self, position: ResyncPosition) -> Result<(), BoxError> {
        self.begin(Step::Commit)?;
        self.committed = Some(position);
        Ok(())
    }
}
