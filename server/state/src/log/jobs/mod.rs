//! A leader's part in the [work queues](super::queue) of its log. The state knows offsets, and this module their records.
//!
//! | module | task |
//! |---|---|
//! | `proposals` | takes commands into the log's next entry |
//! | `requests` | proposes a worker's step, and returns the records of the offsets that it has locked |
//! | `pages` | decodes records, and keeps them for the next worker |
//! | `keeper` | the task that ends expired locks, trims the log, and starts the storing of dead letters |
//! | `dead_letters` | writes dead letters to their log, exactly once |

mod dead_letters;
mod keeper;
mod pages;
mod proposals;
mod requests;

pub use dead_letters::{DeadLetterAccess, DeadLetterCarrier, DeadLetterLog};
pub(super) use keeper::Keeper;
pub use pages::JobPages;
pub(super) use pages::PageReader;
pub(super) use proposals::QueueCommands;
pub use proposals::{QueueAction, QueueError};
pub use requests::{Delivered, DeliveredJob};
