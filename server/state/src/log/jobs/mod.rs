//! A leader's part in the [work queues](super::queue) of its log. The state knows offsets, and this module their records,
//! which it reads in [pages](super::job_pages).
//!
//! | module | task |
//! |---|---|
//! | `proposals` | takes commands into the log's next entry |
//! | `requests` | proposes a worker's step, and returns the records of the offsets that it has locked |
//! | `keeper` | the task that ends expired locks, trims the log, and starts the storing of dead letters |
//! | `dead_letters` | writes dead letters to their log, exactly once |

mod dead_letters;
mod keeper;
mod proposals;
mod requests;

pub(super) use keeper::Keeper;
pub(super) use proposals::QueueCommands;
pub use proposals::{QueueAction, QueueError};
pub use requests::{AppliedStep, Delivered, DeliveredJob};
