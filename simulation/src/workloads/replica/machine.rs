//! The replicated state machine. It reports every step to the checker.
//!
//! A command is its number, and an image is the state's count and hash: 8 bytes each, little-endian.

use std::collections::BTreeMap;
use std::io::Read;

use parking_lot::MutexGuard;
use quipu_sdk::{BoxError, Image, ReadRecord, ResyncPosition, StateMachine, View};

use crate::checkers::replicas::{Placed, State};
use crate::environment::clock::now;
use crate::workloads::Context;

/// Committed states with their positions, by client. They survive its crashes.
pub(crate) type Disks = BTreeMap<u64, (State, ResyncPosition)>;

pub(super) struct Machine {
    context: Context,
    state: State,
    /// Position at the start.
    position: Option<ResyncPosition>,
    on_disk: bool,
}

impl Machine {
    /// Opens the client's committed state if it is `on_disk`, and otherwise an empty one.
    pub(super) fn open(context: &Context, on_disk: bool) -> Self {
        let (state, position) = disks(context).get(&context.number).copied().unzip();
        if position.is_some() {
            context.shared.recorder.mark(now(), "state-opened-from-disk");
        }
        Self { context: context.clone(), state: state.unwrap_or_default(), position, on_disk }
    }

    /// Returns the offset of the next record, and the state.
    pub(super) fn look(view: &View<Self>) -> (u64, State) {
        (view.next_offset().get(), view.state)
    }
}

fn disks(context: &Context) -> MutexGuard<'_, Disks> {
    context.shared.disks.lock()
}

impl StateMachine for Machine {
    type Command = Placed;
    type Output = Placed;

    fn empty(&self) -> Result<Self, BoxError> {
        Ok(Self { context: self.context.clone(), state: State::default(), position: None, on_disk: false })
    }

    fn decode(record: &ReadRecord) -> Result<Placed, BoxError> {
        let value: &[u8] = record.value.as_deref().unwrap_or_default();
        Ok(Placed { command: u64::from_le_bytes(value.try_into()?), offset: record.offset.get() })
    }

    fn apply(&mut self, record: Placed) -> Placed {
        self.state = self.state.after(record.command);
        self.context.check_replicas(|replicas| replicas.on_applied(record, self.state));
        record
    }

    fn image(&self) -> Image {
        Image::from([self.state.count, self.state.hash].map(u64::to_le_bytes).concat())
    }

    fn restore(&mut self, input: &mut dyn Read) -> Result<(), BoxError> {
        // An interrupted restore leaves a wrong state, which no read may see.
        for field in [&mut self.state.count, &mut self.state.hash] {
            let mut bytes = [0; 8];
            *field = u64::MAX / 2;
            input.read_exact(&mut bytes)?;
            *field = u64::from_le_bytes(bytes);
        }
        Ok(())
    }

    fn position(&self) -> Option<ResyncPosition> {
        self.position
    }

    fn commit(&mut self, position: ResyncPosition) -> Result<(), BoxError> {
        self.context.check_replicas(|replicas| replicas.on_state(position.next.get(), self.state));
        if self.on_disk {
            disks(&self.context).insert(self.context.number, (self.state, position));
        }
        Ok(())
    }
}
