//! Serves the streams that peers open to this node: requests arrive, and local replicas answer.

mod appends;
pub(super) mod load;
pub(super) mod registry;
pub(crate) mod requests;
pub(crate) mod stream;
