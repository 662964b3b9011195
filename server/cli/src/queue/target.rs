//! The arguments that name a queue.

use clap::Args;
use quipu_admin::failure::Failure;
use quipu_sdk::{Client, Queue, QueueName};

use crate::log_argument::{self, LogArgument};

/// A log, and one of its queues.
#[derive(Debug, Args)]
pub(super) struct Target {
    #[arg(help = log_argument::HELP)]
    log: String,
    /// The queue's name, for a log with several queues. Each of them gets every record.
    #[arg(long, value_name = "NAME", default_value = "default")]
    name: String,
}

impl Target {
    pub(super) fn open(&self, client: &Client) -> Result<Queue, Failure> {
        let log: LogArgument = self.log.parse()?;
        Ok(client.queue(&log, &self.name.parse()?))
    }
}

/// Names `queue` in a sentence.
pub(super) fn title(queue: &Queue) -> String {
    if *queue.name() == QueueName::default() {
        format!("the queue of {}", queue.log())
    } else {
        format!("the queue {} of {}", queue.name(), queue.log())
    }
}
