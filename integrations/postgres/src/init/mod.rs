//! The check of a server's set-up: reads its settings, and lists the changes in a safe order. Changes nothing.

mod facts;
mod steps;

pub use facts::Facts;
pub use steps::{Need, Step, login_steps, steps};
