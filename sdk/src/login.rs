//! A user's name and secret.

use std::sync::Arc;

use parking_lot::RwLock;
use quipu_protocol::UserName;
use quipu_protocol::access::{Secret, basic_header};
use tonic::metadata::AsciiMetadataValue;

/// Name and secret with which a [`Client`](crate::Client) logs in. Clones share the secret.
#[derive(Clone, Debug)]
pub struct Login {
    user: UserName,
    /// Marked as sensitive, so that `Debug` and HTTP/2's compression skip it.
    header: Arc<RwLock<AsciiMetadataValue>>,
}

impl Login {
    /// Logs in as `user`.
    pub fn new(user: UserName, secret: &Secret) -> Self {
        Self { header: Arc::new(RwLock::new(header(&user, secret))), user }
    }

    /// The user.
    pub fn user(&self) -> &UserName {
        &self.user
    }

    /// Replaces the secret after a rotation, also for running clients. Call it before the old one ends.
    pub fn set_secret(&self, secret: &Secret) {
        *self.header.write() = header(&self.user, secret);
    }

    pub(crate) fn header(&self) -> AsciiMetadataValue {
        self.header.read().clone()
    }
}

fn header(user: &UserName, secret: &Secret) -> AsciiMetadataValue {
    let mut header: AsciiMetadataValue = basic_header(user, secret).parse().expect("base64 is ASCII");
    header.set_sensitive(true);
    header
}
