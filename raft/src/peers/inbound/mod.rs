//! Serves the streams that peers open to this node: requests arrive, and local replicas answer.

mod appends;
mod endpoint;
pub(super) mod error;
pub(super) mod load;
pub(super) mod registry;
pub mod requests;
pub mod stream;
