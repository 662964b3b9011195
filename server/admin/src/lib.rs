//! The logic of administration that the command line and the console share.
//!
//! ```text
//!   quipu-cli ──────┬──▶ quipu-admin ──▶ quipu-sdk ──▶ cluster
//!   quipu-console ──┘
//! ```
//!
//! Both therefore find the same problems, and name them in the same words. This crate parses no
//! arguments and prints nothing.
#![forbid(unsafe_code)]

pub mod doctor;
pub mod escape;
pub mod failure;
mod settings;
mod since;
pub mod status;
pub mod transaction;
pub mod upgrade;
mod utc;

pub use self::settings::keeps_less;
pub use self::since::{InvalidSince, Since};
pub use self::utc::{until_text, utc};
