//! Draws on the terminal, and restores it in any case.

use std::io;
use std::time::Duration;

use crossterm::event::{Event, EventStream, KeyEventKind};
use futures_util::StreamExt as _;
use futures_util::future::LocalBoxFuture;
use quipu_admin::failure::{Failure, with_causes};
use quipu_sdk::{Client, Environment, RequestError};
use ratatui::DefaultTerminal;

use super::super::signals::Signals;
use super::history::History;
use super::sample::{Sample, Sampler};
use super::ui::{Action, Ui};
use super::view::{Palette, View};

/// Time between frames without an event: durations on the screen change.
const REDRAW_INTERVAL: Duration = Duration::from_secs(1);

/// The terminal in raw mode. It is restored when this is dropped, and by a panic: see
/// [`ratatui::try_init`].
struct Screen {
    terminal: DefaultTerminal,
}

impl Screen {
    fn open() -> io::Result<Self> {
        match ratatui::try_init() {
            Ok(terminal) => Ok(Self { terminal }),
            Err(error) => {
                // The terminal may have been changed in part.
                ratatui::restore();
                Err(error)
            }
        }
    }
}

impl Drop for Screen {
    fn drop(&mut self) {
        ratatui::restore();
    }
}

/// The result of a sample, with the sampler that took it. The sampler comes back because it remembers the names of the
/// logs.
type Sampled = (Sampler, Result<Sample, RequestError>);

/// Draws until the user or a signal ends the command.
pub(super) async fn run(
    client: Client,
    environment: &Environment,
    interval: Duration,
    mut ui: Ui,
    palette: Palette,
) -> Result<(), Failure> {
    let broken = |error: io::Error| Failure::system("draw on the terminal", &error);
    let clock = &environment.clock;
    let mut signals = Signals::listen().map_err(|error| Failure::system("listen for signals", &error))?;
    let mut screen = Screen::open().map_err(broken)?;
    let mut events = EventStream::new();
    let mut history = History::default();
    let mut sampler = Sampler::new(client, environment.clone());
    let mut sampling = sample_after(sampler.clone(), environment, Duration::ZERO, &ui);
    loop {
        let view = View { history: &history, ui: &ui, now: clock.monotonic(), interval, palette };
        screen.terminal.draw(|frame| frame.render_widget(&view, frame.area())).map_err(broken)?;
        let page = view.page(screen.terminal.size().map_err(broken)?);
        tokio::select! {
            biased;
            _ = signals.next() => return Ok(()),
            event = events.next() => match event {
                Some(Ok(Event::Key(key))) if key.kind != KeyEventKind::Release => {
                    match ui.key(key, history.figures(), page) {
                        Action::Quit => return Ok(()),
                        Action::Draw => {}
                        // The filter has changed, so the sample in flight is for the wrong logs. Replace it.
                        Action::Sample => sampling = sample_after(sampler.clone(), environment, Duration::ZERO, &ui),
                    }
                }
                Some(Ok(_)) => {}
                Some(Err(error)) => return Err(broken(error)),
                // The terminal was closed.
                None => return Ok(()),
            },
            (used, sampled) = &mut sampling, if !ui.paused => {
                sampler = used;
                match sampled {
                    Ok(sample) => history.add(sample),
                    Err(error) if error.is_retryable() => history.add_failure(clock.monotonic(), with_causes(&error)),
                    Err(error) => return Err(error.into()),
                }
                sampling = sample_after(sampler.clone(), environment, interval, &ui);
            }
            () = clock.sleep(REDRAW_INTERVAL) => {}
        }
    }
}

/// Takes a sample after `pause`.
fn sample_after(
    mut sampler: Sampler,
    environment: &Environment,
    pause: Duration,
    ui: &Ui,
) -> LocalBoxFuture<'static, Sampled> {
    let clock = environment.clock.clone();
    let filter = ui.filter().to_owned();
    Box::pin(async move {
        clock.sleep(pause).await;
        let sampled = sampler.sample(&filter).await;
        (sampler, sampled)
    })
}
