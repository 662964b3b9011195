//! The command `receive`.

use clap::Args;
use clap::builder::RangedU64ValueParser;
use futures_util::future::OptionFuture;
use quipu_sdk::environment::Listener;
use quipu_sdk::{Client, Environment, ProducerConfig};
use tokio::sync::watch;

use super::arguments::{LogArgument, SourceArgument};
use super::exit::{Exit, Failure};
use super::signals::until_stopped;
use crate::client::SlotName;
use crate::receive::{Progress, ReceiveConfig, ReceiveError, receive};
use crate::status::{serve_metrics, warn_before_expiry};

/// Arguments of `receive`.
#[derive(Debug, Args)]
pub struct ReceiveArguments {
    #[command(flatten)]
    receiver: ReceiverArguments,
    /// Replace an active receiver of this server. Default: wait until it ends.
    #[arg(long)]
    take_over: bool,
    /// Accept a server that was promoted without a fence, as after point-in-time recovery. This
    /// abandons all commits after that point. It never overrides a fence.
    #[arg(long)]
    force: bool,
    /// Start an empty log with a slot that exists. Make sure that no receiver of another log uses it.
    #[arg(long)]
    adopt_slot: bool,
}

/// Flags of all commands that run a receiver.
#[derive(Debug, Args)]
pub(super) struct ReceiverArguments {
    #[command(flatten)]
    log: LogArgument,
    #[command(flatten)]
    source: SourceArgument,
    /// Replication slot on the server, and the name for synchronous_standby_names. It is created if it is missing.
    #[arg(long, value_name = "NAME", default_value = "quipu")]
    slot: SlotName,
    /// Name of this receiver, shown as the log's writer. Default: the server's address.
    #[arg(long, value_name = "NAME")]
    name: Option<String>,
    /// Report flushed WAL as applied, so that commits with synchronous_commit = remote_apply return.
    /// Standbys may not show these commits yet.
    #[arg(long)]
    report_applied: bool,
    /// Most small appends in flight, from 1 to 64. More shorten commits if the nodes are far away or their
    /// disks are slow. Fewer save CPU time on the nodes.
    #[arg(long, value_name = "N", default_value_t = ReceiveConfig::IN_FLIGHT, value_parser = in_flight())]
    in_flight: usize,
    /// Serve Prometheus metrics at http://ADDRESS/metrics, without TLS or a login.
    #[arg(long, value_name = "ADDRESS")]
    metrics: Option<String>,
}

fn in_flight() -> RangedU64ValueParser<usize> {
    RangedU64ValueParser::new().range(1..=ProducerConfig::MAX_IN_FLIGHT as u64)
}

impl ReceiveArguments {
    pub(super) async fn run(self, client: &Client, environment: &Environment) -> Result<(), Failure> {
        let Self { take_over, force, adopt_slot, .. } = self;
        let config = ReceiveConfig { take_over, force, adopt_slot, ..self.receiver.config()? };
        run(client, environment, config, self.receiver.listen(environment).await?).await
    }
}

impl ReceiverArguments {
    pub(super) fn config(&self) -> Result<ReceiveConfig, Failure> {
        let source = self.source.conninfo()?;
        Ok(ReceiveConfig {
            slot: self.slot.clone(),
            name: self.name.clone().unwrap_or_else(|| format!("receive {}", source.address())),
            report_applied: self.report_applied,
            in_flight: self.in_flight,
            ..ReceiveConfig::new(self.log.log_name.clone(), source)
        })
    }

    /// Listens on the address of `--metrics`, if it is given.
    pub(super) async fn listen(&self, environment: &Environment) -> Result<Option<Box<dyn Listener>>, Failure> {
        let Some(address) = &self.metrics else { return Ok(None) };
        let failure = |error| Failure { exit: Exit::Failed, message: format!("cannot listen on {address}: {error}") };
        let listener = environment.network.listen(address).await.map_err(failure)?;
        tracing::info!("serving metrics at http://{}/metrics", listener.local_address().map_err(failure)?);
        Ok(Some(listener))
    }
}

/// Runs a receiver and its metrics until a failure or a signal.
pub(super) async fn run(
    client: &Client,
    environment: &Environment,
    config: ReceiveConfig,
    metrics: Option<Box<dyn Listener>>,
) -> Result<(), Failure> {
    if config.report_applied {
        tracing::warn!("reporting WAL as applied: remote_apply does not make commits visible on any standby");
    } else {
        tracing::warn!("commits with synchronous_commit = remote_apply wait forever: use on, or --report-applied");
    }
    let progress = watch::Sender::new(Progress::default());
    let metrics = metrics.map(|listener| serve_metrics(listener, client, environment, &config, progress.subscribe()));
    until_stopped(async {
        tokio::select! {
            biased;
            Err(error) = receive(client, environment, config.clone(), &progress) => Err(error.into()),
            Some(never) = OptionFuture::from(metrics) => match never {},
            never = warn_before_expiry(environment) => match never {},
        }
    })
    .await
}

impl From<ReceiveError> for Failure {
    fn from(error: ReceiveError) -> Self {
        let exit = match error {
            ReceiveError::Fenced { .. } => Exit::Fenced,
            ReceiveError::Refused(_) => Exit::Refused,
            ReceiveError::WalRemoved(_) | ReceiveError::SlotInvalidated(..) => Exit::WalRemoved,
            _ => Exit::Failed,
        };
        Self::new(exit, &error)
    }
}
