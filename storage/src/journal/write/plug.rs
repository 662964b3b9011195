//! Lets appends that are staged within a moment share a commit. The name is that of the same technique in Linux's
//! block layer.

use super::committer::Event;
use crate::journal::Journal;

/// Guard that keeps the next commit from beginning until it is dropped.
pub struct Plug<'a>(&'a Journal);

impl Journal {
    /// Delays the next commit until the plug is dropped. Returns `None` if frames have to wait anyway.
    pub fn plug(&self) -> Option<Plug<'_>> {
        let mut state = self.shared.lock();
        if !state.committer.is_ready() {
            return None;
        }
        state.step(Event::Plugged(true));
        Some(Plug(self))
    }
}

impl Drop for Plug<'_> {
    fn drop(&mut self) {
        self.0.shared.lock().step(Event::Plugged(false));
        self.0.shared.drive();
    }
}
