//! Terms of access control: permissions, quotas, secrets, and the identities in certificates.

mod action;
mod permission;
mod quota;
mod resource;
mod scram;
mod secret;
mod token;

pub use action::{Action, ActionSet};
pub use permission::{Decision, Effect, Permission};
pub use quota::{Limit, Quota};
pub use resource::{NamePattern, Resource, ResourcePattern};
pub use scram::{ScramCredential, ScramHash};
pub use secret::{Secret, basic_header, parse_basic_header};
pub use token::{Token, bearer_header, parse_bearer_header};

pub use crate::certificate::{Certificate, KeyId, Subject};
pub use crate::digest::sha256;
pub use crate::names::ParseError;
pub use crate::v1::{CredentialsChange, Quotas, ScramCredentials, ScramKeys};

/// Returns the id of the join token whose secret has this `hash`. It reveals nothing of the secret.
pub fn join_token_id(hash: &[u8]) -> String {
    hash.iter()
        .take(8)
        .flat_map(|byte| [byte >> 4, byte & 15])
        .filter_map(|nibble| char::from_digit(nibble.into(), 16))
        .collect()
}
