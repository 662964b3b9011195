//! The command `init`.

use std::io::{self, Write as _};

use clap::Args;
use quipu_sdk::{Environment, LogName};

use super::arguments::SourceArgument;
use super::exit::{Exit, Failure};
use crate::client::{ConnectionError, SlotName};
use crate::init::{Facts, Need, login_steps, steps};

/// Arguments of `init`.
#[derive(Debug, Args)]
pub struct InitArguments {
    /// Log for the printed `receive` command.
    #[arg(long = "log", value_name = "NAME", env = "QUIPU_POSTGRES_LOG")]
    log_name: Option<LogName>,
    #[command(flatten)]
    source: SourceArgument,
    /// Replication slot of the receiver.
    #[arg(long, value_name = "NAME", default_value = "quipu")]
    slot: SlotName,
}

impl InitArguments {
    pub(super) async fn run(&self, environment: &Environment) -> Result<Exit, Failure> {
        let source = self.source.conninfo()?;
        let slot = &self.slot;
        let log = self.log_name.as_ref().map_or("NAME", LogName::as_str);
        let receive = format!("quipu-postgres receive --log {log} --slot {slot} --source CONNINFO");
        let steps = match Facts::read(&source, slot, environment).await {
            Ok(facts) => steps(&facts, &source, slot, &receive),
            // 28 is the class of rejected logins.
            Err(ConnectionError::Server(error)) if error.code.starts_with("28") => login_steps(&source, &error.message),
            Err(error) => return Err(error.into()),
        };
        let (summary, exit) = match steps.iter().filter(|step| step.need == Need::Required).count() {
            0 => ("Nothing has to be changed.".to_owned(), Exit::Success),
            count => (
                format!("Required changes: {count}. Make them one by one, in this order, as a superuser."),
                Exit::Failed,
            ),
        };
        let text: String = steps.iter().map(|step| format!("\n{step}")).collect();
        write!(io::stdout(), "-- {summary}\n{text}").map_err(|error| Failure::new(Exit::Failed, &error))?;
        Ok(exit)
    }
}
