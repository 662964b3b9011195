//! `quipu top`: live view of a cluster on a terminal.
//!
//! ```text
//!   Client ─▶ Sample ─▶ History ─▶ Figures ─┐
//!                                           ├─▶ View ─▶ frame
//!   keys ──────────────────────────────▶ Ui ┘
//! ```
//!
//! Sends the same requests as `quipu status` and `quipu log describe`, once per interval, and
//! computes rates from the nodes' counters. A frame is a function of the figures and of the user's
//! selection. Only this file and `screen` use a terminal.

mod figures;
mod grid;
mod history;
mod numbers;
mod sample;
mod screen;
mod ui;
mod view;

use std::io::{IsTerminal as _, Write as _};
use std::time::Duration;

use clap::Args;
use quipu_admin::failure::Failure;
use quipu_sdk::{Client, Environment};
use ratatui::Terminal;
use ratatui::backend::TestBackend;

use self::history::History;
use self::sample::Sampler;
use self::ui::{Sort, Ui};
use self::view::{Palette, View};
use super::connection::ConnectionArguments;

/// Time limit of a sample, unless --timeout is given.
const SAMPLE_TIMEOUT: Duration = Duration::from_secs(3);
/// Width of a frame without a terminal, in columns.
const PLAIN_WIDTH: u16 = 120;

/// Watch nodes, logs, leaders, rates and lag.
///
/// Updates once per interval. Rates are computed from the nodes' counters between two updates.
/// `lag` is the number of the leader's entries that the slowest replica has not fsynced, and
/// `behind` the number of records that the slowest replica has not applied. Press q to quit, and ?
/// for all keys.
#[derive(Debug, Args)]
#[command(after_help = "\
Examples:
  quipu top
  quipu top --interval 5 --sort lag --filter billing/
  quipu top --once | grep down")]
pub(crate) struct TopArguments {
    /// Time between two updates, from 1s to 1m. A plain number counts seconds.
    #[arg(long, value_name = "DURATION", default_value = "1s", value_parser = quipu_sdk::units::seconds_in(1..=60))]
    interval: Duration,
    /// Order of the logs.
    #[arg(long, value_enum, value_name = "COLUMN", default_value_t)]
    sort: Sort,
    /// Show only logs whose names contain TEXT.
    #[arg(long, value_name = "TEXT", default_value = "")]
    filter: String,
    /// Print one frame as plain text after one interval, and exit.
    #[arg(long)]
    once: bool,
}

pub(crate) async fn run(
    arguments: TopArguments,
    connection: &ConnectionArguments,
    environment: &Environment,
) -> Result<(), Failure> {
    let client = connection.client_with_timeout(environment, SAMPLE_TIMEOUT)?;
    let interval = arguments.interval;
    let ui = Ui::new(arguments.sort, arguments.filter);
    if arguments.once {
        return once(client, environment, interval, &ui).await;
    }
    if !(std::io::stdin().is_terminal() && std::io::stdout().is_terminal()) {
        let message = "quipu top needs a terminal: use --once to print one frame";
        return Err(Failure::Usage(message.to_owned()));
    }
    screen::run(client, environment, interval, ui, Palette::of_environment()).await
}

/// Prints one frame. Takes two samples, because rates need both.
async fn once(client: Client, environment: &Environment, interval: Duration, ui: &Ui) -> Result<(), Failure> {
    let mut sampler = Sampler::new(client, environment.clone());
    let mut history = History::default();
    history.add(sampler.sample(ui.filter()).await?);
    environment.clock.sleep(interval).await;
    history.add(sampler.sample(ui.filter()).await?);
    let now = environment.clock.monotonic();
    let view = View { history: &history, ui, now, interval, palette: Palette::Plain };
    let width = crossterm::terminal::size().map_or(PLAIN_WIDTH, |(columns, _)| columns.max(view::MIN_WIDTH));
    let width = if std::io::stdout().is_terminal() { width } else { PLAIN_WIDTH };
    let frame = plain(&view, width);
    let mut output = std::io::stdout().lock();
    output.write_all(frame.as_bytes())?;
    output.flush()?;
    Ok(())
}

/// Draws the frame as text, with all rows.
fn plain(view: &View<'_>, width: u16) -> String {
    let Ok(mut terminal) = Terminal::new(TestBackend::new(width, view.full_height()));
    let Ok(_) = terminal.draw(|frame| frame.render_widget(view, frame.area()));
    text(terminal.backend())
}

/// Text of a frame in memory, without blanks at the ends of lines.
fn text(backend: &TestBackend) -> String {
    let buffer = backend.buffer();
    let mut text = String::new();
    for row in 0..buffer.area.height {
        let line: String = (0..buffer.area.width).map(|column| buffer[(column, row)].symbol()).collect();
        text.push_str(line.trim_end());
        text.push('\n');
    }
    text
}
