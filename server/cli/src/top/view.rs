//! Draws a frame from the figures and the state of the user interface.
//!
//! ```text
//!   title        the cluster, or its outage
//!   moves        the largest one, if there is any
//!   nodes        a row for each; the page with the selected one
//!   logs         the remaining height
//!   replicas     of the selected log, if the terminal is high enough
//!   foot         keys, or the filter that is edited
//! ```

use std::time::Duration;

use quipu_sdk::{NodeState, ReplicaDescription, ReplicaRole, ReplicaState};
use ratatui::buffer::Buffer;
use ratatui::layout::{Constraint, Layout, Rect, Size};
use ratatui::style::{Color, Modifier, Style};
use ratatui::text::{Line, Span};
use ratatui::widgets::{Clear, Paragraph, Widget};

use super::figures::{Figures, LogFigures, NodeFigures, NodeRates};
use super::grid::{Align, Cell, Column, Grid, cut, page_start};
use super::history::History;
use super::numbers::{bytes, elapsed, short};
use super::ui::{Focus, Ui};

/// Columns of the smallest terminal that everything fits on.
pub(super) const MIN_WIDTH: u16 = 60;

/// Rows of the smallest terminal that everything fits on.
const MIN_HEIGHT: u16 = 15;
/// Minimum height at which the selected log's replicas are shown.
const MIN_HEIGHT_FOR_REPLICAS: u16 = 20;

/// Colours of a frame. Uses only colours of the terminal that are readable on dark and on light
/// backgrounds. Colour alone carries no information.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Palette {
    Colours,
    Plain,
}

impl Palette {
    /// Returns the palette without colours if `NO_COLOR` is set (<https://no-color.org>).
    pub(super) fn of_environment() -> Self {
        let refused = std::env::var_os("NO_COLOR").is_some_and(|value| !value.is_empty());
        if refused { Self::Plain } else { Self::Colours }
    }

    fn colour(self, colour: Color) -> Style {
        match self {
            Self::Colours => Style::new().fg(colour),
            Self::Plain => Style::new(),
        }
    }

    fn error(self) -> Style {
        self.colour(Color::Red).add_modifier(Modifier::BOLD)
    }

    fn warning(self) -> Style {
        self.colour(Color::Magenta)
    }

    fn ok(self) -> Style {
        self.colour(Color::Green)
    }
}

/// Everything that a frame shows.
pub(super) struct View<'a> {
    pub(super) history: &'a History,
    pub(super) ui: &'a Ui,
    /// Present time of the monotonic clock.
    pub(super) now: Duration,
    pub(super) interval: Duration,
    pub(super) palette: Palette,
}

/// Areas of the parts of a frame.
struct Parts {
    title: Rect,
    moves: Rect,
    nodes: Rect,
    logs: Rect,
    replicas: Option<Rect>,
    foot: Rect,
}

impl Widget for &View<'_> {
    fn render(self, area: Rect, buffer: &mut Buffer) {
        if area.width < MIN_WIDTH / 2 || area.height < MIN_HEIGHT / 2 {
            let say = format!("too small: needs {MIN_WIDTH}×{MIN_HEIGHT}");
            return Paragraph::new(say).render(area, buffer);
        }
        let figures = self.history.figures();
        let parts = self.parts(area);
        self.title(figures).render(parts.title, buffer);
        if let Some(figures) = figures {
            self.moves(figures).render(parts.moves, buffer);
            self.nodes(figures).draw(parts.nodes, buffer);
            self.logs(figures, parts.logs, buffer);
            if let Some(area) = parts.replicas {
                self.replicas(figures, area, buffer);
            }
        }
        self.foot().render(parts.foot, buffer);
        if self.ui.help {
            help(area, buffer);
        }
    }
}

impl View<'_> {
    /// Returns the height of a frame that shows all rows.
    pub(super) fn full_height(&self) -> u16 {
        let Some(figures) = self.history.figures() else { return MIN_HEIGHT };
        let logs = self.ui.logs(figures);
        let replicas = logs.get(self.ui.log_row(&logs)).map_or(0, |log| log.log.replicas.len());
        // The title, the foot, the headings and the blank lines take 9 rows.
        let rows = figures.nodes.len() + logs.len() + replicas + 9;
        u16::try_from(rows).unwrap_or(u16::MAX).clamp(MIN_HEIGHT_FOR_REPLICAS, 2_000)
    }

    /// Returns the number of rows that the table with the focus shows on a terminal of `size`.
    pub(super) fn page(&self, size: Size) -> usize {
        let parts = self.parts(Rect::new(0, 0, size.width, size.height));
        let table = match self.ui.focus {
            Focus::Nodes => parts.nodes,
            Focus::Logs => parts.logs,
        };
        usize::from(table.height.saturating_sub(1)).max(1)
    }

    /// Divides `area` among the parts of a frame. The logs get the height that the other parts leave.
    fn parts(&self, area: Rect) -> Parts {
        let figures = self.history.figures();
        let rows = |count: usize| u16::try_from(count).unwrap_or(u16::MAX);
        // The nodes get at most a third of the height, and so do the replicas.
        let third = (area.height / 3).max(2);
        let nodes = figures.map_or(0, |figures| rows(figures.nodes.len()).saturating_add(1)).min(third);
        let selected = figures.and_then(|figures| {
            let logs = self.ui.logs(figures);
            logs.get(self.ui.log_row(&logs)).map(|log| log.log.replicas.len())
        });
        let replicas = selected.filter(|_| area.height >= MIN_HEIGHT_FOR_REPLICAS);
        let replicas = replicas.map_or(0, |count| rows(count).saturating_add(1).min(third));
        let blank = u16::from(replicas > 0);
        let heights = [1, 1, nodes, 1].map(Constraint::Length).into_iter();
        let heights = heights.chain([Constraint::Fill(1)]).chain([blank, replicas, 1].map(Constraint::Length));
        let [title, moves, nodes, _, logs, _, replicas, foot] = Layout::vertical(heights).areas(area);
        Parts { title, moves, nodes, logs, replicas: (replicas.height > 0).then_some(replicas), foot }
    }

    fn title(&self, figures: Option<&Figures>) -> Line<'static> {
        let mut spans = vec![Span::styled("quipu top", Modifier::BOLD)];
        let mut add_span = |text: String, style: Style| spans.extend([Span::raw("  "), Span::styled(text, style)]);
        if self.ui.paused {
            add_span("PAUSED".to_owned(), self.palette.warning().add_modifier(Modifier::REVERSED));
        }
        if let Some(outage) = self.history.outage() {
            let duration = elapsed(self.now.saturating_sub(outage.since));
            add_span(format!("no response for {duration}: {}", outage.reason), self.palette.error());
        }
        let Some(figures) = figures else {
            if self.history.outage().is_none() {
                add_span("connecting…".to_owned(), Style::new());
            }
            return Line::from(spans);
        };
        let nodes = figures.nodes.len();
        let down = self.history.nodes_down();
        match down {
            0 => add_span(format!("{nodes} nodes"), Style::new()),
            down => add_span(format!("{nodes} nodes, {down} down"), self.palette.error()),
        }
        add_span(format!("{} logs", figures.all_logs), Style::new());
        match figures.catalog_leader {
            Some(node) => add_span(format!("node {node} leads the catalog"), Style::new()),
            None => add_span("the catalog has no leader".to_owned(), self.palette.error()),
        }
        add_span(format!("cluster {}", figures.cluster), Style::new());
        Line::from(spans)
    }

    fn moves(&self, figures: &Figures) -> Line<'static> {
        // Shows one move: a stuck one if there is any, and among equals the largest.
        let shown = figures.moves.iter().max_by_key(|moving| (!moving.obstacle.is_empty(), moving.bytes));
        let text = shown.map(|moving| match figures.moves.len() {
            1 => crate::moves::line(moving),
            count => format!("1 of {count} moves: {}", crate::moves::line(moving)),
        });
        Line::styled(text.unwrap_or_default(), if shown.is_some() { self.palette.warning() } else { Style::new() })
    }

    fn nodes(&self, figures: &Figures) -> Grid<'static> {
        let rows = figures.nodes.iter().map(|node| self.node_row(node)).collect();
        Grid {
            columns: &NODE_COLUMNS,
            rows,
            heading: Modifier::BOLD.into(),
            selected: self.selected(Focus::Nodes, self.ui.node_row(figures)),
        }
    }

    fn node_row(&self, figures: &NodeFigures) -> Vec<Cell> {
        let node = &figures.node;
        let state = match (node.state, self.history.down(node.id)) {
            (NodeState::Down, Some(down)) => {
                let at_least = if down.from_start { "over " } else { "" };
                let duration = elapsed(self.now.saturating_sub(down.since));
                Cell::new(format!("down {at_least}{duration}"), self.palette.error())
            }
            (NodeState::Down, None) => Cell::new("down", self.palette.error()),
            (NodeState::Up, _) => Cell::new("up", self.palette.ok()),
            (NodeState::Resyncing, _) => Cell::new("resyncing", self.palette.warning()),
            (NodeState::Degraded, _) => Cell::new("degraded", self.palette.error()),
            _ => Cell::new("unknown", self.palette.warning()),
        };
        let rate = |rate: fn(&NodeRates) -> String| figures.rates.as_ref().map_or_else(|| "-".to_owned(), rate);
        let has_errors = figures.rates.is_some_and(|rates| rates.append_errors > 0.0);
        vec![
            node.id.to_string().into(),
            node.address.clone().into(),
            state,
            if figures.leads_catalog { format!("{}+c", figures.leads) } else { figures.leads.to_string() }.into(),
            rate(|rates| short(rates.appends)).into(),
            rate(|rates| bytes(rates.appended_bytes)).into(),
            Cell::new(
                rate(|rates| short(rates.append_errors)),
                if has_errors { self.palette.warning() } else { Style::new() },
            ),
            rate(|rates| short(rates.reads)).into(),
            rate(|rates| bytes(rates.read_bytes)).into(),
            rate(|rates| short(rates.fsyncs)).into(),
            rate(|rates| bytes(rates.written_bytes)).into(),
            rate(|rates| format!("{:.0}%", rates.processors * 100.0)).into(),
            node.version.clone().into(),
        ]
    }

    /// Draws the table of logs. If it does not show all of them, adds a note such as `1-20 of 57`.
    fn logs(&self, figures: &Figures, area: Rect, buffer: &mut Buffer) {
        let logs = self.ui.logs(figures);
        let row = self.ui.log_row(&logs);
        let grid = Grid {
            columns: &LOG_COLUMNS,
            rows: logs.iter().map(|log| self.log_row(log)).collect(),
            heading: Modifier::BOLD.into(),
            selected: self.selected(Focus::Logs, row),
        };
        grid.draw(area, buffer);
        if logs.is_empty() {
            let hint = match self.ui.filter() {
                "" if figures.all_logs > 0 => "the nodes cannot list the logs now: see quipu status".to_owned(),
                "" => "no logs yet: quipu log create NAME".to_owned(),
                filter => format!("no log's name contains {filter:?}"),
            };
            if area.height > 1 {
                buffer.set_stringn(area.x, area.y + 1, hint, area.width.into(), Style::new());
            }
            return;
        }

        let height = usize::from(area.height.saturating_sub(1));
        let first = page_start(row, height);
        let last = (first + height).min(logs.len());
        let left_out = figures.matching_logs.saturating_sub(figures.logs.len());
        if last - first < logs.len() || left_out > 0 {
            let more = if left_out > 0 { format!(", {left_out} more not shown") } else { String::new() };
            let place = format!("{}-{last} of {}{more}", first + 1, logs.len());
            let x = area.right().saturating_sub(u16::try_from(place.chars().count()).unwrap_or(area.width));
            // The text takes the blank line above the table.
            buffer.set_string(x, area.y.saturating_sub(1), place, Style::new());
        }
    }

    fn log_row(&self, figures: &LogFigures) -> Vec<Cell> {
        let log = &figures.log;
        let leader = match log.leader {
            Some(node) => Cell::from(node.to_string()),
            None if log.is_asleep() => Cell::from("asleep".to_owned()),
            None => Cell::new("none", self.palette.error()),
        };
        let wanted = log.replicas.len();
        let are_all_running = figures.running == wanted;
        let lagging = |lag: u64| if lag > 0 { self.palette.warning() } else { Style::new() };
        vec![
            log.log.name.as_str().into(),
            leader,
            figures.records.map_or_else(|| "-".to_owned(), short).into(),
            Cell::new(short(figures.lag as f64), lagging(figures.lag)),
            Cell::new(short(figures.behind as f64), lagging(figures.behind)),
            Cell::new(
                format!("{}/{wanted}", figures.running),
                if are_all_running { Style::new() } else { self.palette.error() },
            ),
            log.range.end().to_string().into(),
            log.range.start().to_string().into(),
            log.term.to_string().into(),
        ]
    }

    /// Draws the table of the selected log's replicas.
    fn replicas(&self, figures: &Figures, area: Rect, buffer: &mut Buffer) {
        let logs = self.ui.logs(figures);
        let Some(log) = logs.get(self.ui.log_row(&logs)) else { return };
        let rows = log.log.replicas.iter().map(|replica| self.replica_row(log, replica)).collect();
        let grid = Grid { columns: &REPLICA_COLUMNS, rows, heading: Modifier::BOLD.into(), selected: None };
        grid.draw(area, buffer);
    }

    fn replica_row(&self, log: &LogFigures, replica: &ReplicaDescription) -> Vec<Cell> {
        let role = match replica.role {
            Some(ReplicaRole::Leader) => "leader",
            Some(ReplicaRole::Follower) => "follower",
            Some(ReplicaRole::Learner) => "learner",
            None => "?",
        };
        let (state, style) = match replica.state {
            ReplicaState::Running => ("running", self.palette.ok()),
            ReplicaState::Asleep => ("asleep", self.palette.ok()),
            ReplicaState::Unreachable => ("unreachable", self.palette.error()),
            ReplicaState::Failed => ("failed", self.palette.error()),
            ReplicaState::Lost => ("lost", self.palette.error()),
            ReplicaState::Damaged => ("damaged", self.palette.error()),
            ReplicaState::Starting => ("starting", self.palette.warning()),
            _ => ("unknown", self.palette.warning()),
        };
        // The numbers of a replica that did not respond are unknown.
        let known = |number: u64| if replica.role.is_some() { number.to_string() } else { "-".to_owned() };
        vec![
            log.log.log.name.as_str().into(),
            replica.node.to_string().into(),
            role.into(),
            Cell::new(state, style),
            known(replica.lag).into(),
            known(log.behind_of(replica)).into(),
            known(replica.durable_index).into(),
            known(replica.applied_index).into(),
            known(replica.end.get()).into(),
        ]
    }

    /// Selected row of `table`, and its style. It is highlighted only if the table has the focus.
    fn selected(&self, table: Focus, row: usize) -> Option<(usize, Style)> {
        let style = if self.ui.focus == table { Modifier::REVERSED.into() } else { Style::new() };
        Some((row, style))
    }

    fn foot(&self) -> Line<'static> {
        let ui = self.ui;
        if ui.editing {
            let filter = cut(ui.filter(), 40);
            return Line::from(vec![
                Span::styled("filter: ", Modifier::BOLD),
                Span::raw(filter),
                Span::styled(" ", Modifier::REVERSED),
                Span::raw("  Enter keeps it, Esc clears it"),
            ]);
        }
        let order = if ui.reversed { ", reversed" } else { "" };
        let mut text = format!("? help  q quit  every {}s  by {}{order}", self.interval.as_secs(), ui.sort.name());
        if !ui.filter().is_empty() {
            text = format!("{text}  filter {:?}", cut(ui.filter(), 20));
        }
        Line::from(text)
    }
}

const fn column(heading: &'static str, align: Align, weight: u8) -> Column {
    Column { heading, align, weight }
}

const NODE_COLUMNS: [Column; 13] = [
    column("node", Align::Left, 99),
    column("address", Align::Left, 80),
    column("state", Align::Left, 97),
    column("leads", Align::Right, 90),
    column("appends/s", Align::Right, 96),
    column("bytes/s", Align::Right, 95),
    column("errors/s", Align::Right, 50),
    column("reads/s", Align::Right, 94),
    column("read B/s", Align::Right, 60),
    column("fsyncs/s", Align::Right, 40),
    column("disk B/s", Align::Right, 55),
    column("cpu", Align::Right, 70),
    column("version", Align::Left, 30),
];

const LOG_COLUMNS: [Column; 9] = [
    column("log", Align::Left, 99),
    column("leader", Align::Right, 98),
    column("records/s", Align::Right, 97),
    column("lag", Align::Right, 96),
    column("behind", Align::Right, 95),
    column("replicas", Align::Right, 94),
    column("end", Align::Right, 93),
    column("start", Align::Right, 50),
    column("term", Align::Right, 40),
];

const REPLICA_COLUMNS: [Column; 9] = [
    column("replicas of", Align::Left, 99),
    column("node", Align::Right, 98),
    column("role", Align::Left, 97),
    column("state", Align::Left, 96),
    column("lag", Align::Right, 95),
    column("behind", Align::Right, 94),
    column("durable", Align::Right, 80),
    column("applied", Align::Right, 80),
    column("end", Align::Right, 60),
];

const HELP: [&str; 15] = [
    " q, Ctrl-C      quit",
    " j k, arrows    select; PgUp PgDn Home End",
    " Tab            switch between nodes and logs",
    " s              sort by name, rate, lag, end, leader",
    " r              reverse the order",
    " /              filter the logs by name",
    " Esc            show all logs",
    " p              pause",
    "",
    " leads     logs led; +c: the catalog, too",
    " lag       entries that the slowest replica",
    "           has not fsynced",
    " behind    records that it has not applied",
    " K M G     of bytes: 1024, 1024², 1024³",
    "           any key closes this help",
];

/// The help, in the middle of `area`.
fn help(area: Rect, buffer: &mut Buffer) {
    let longest = HELP.iter().map(|line| line.chars().count()).max().unwrap_or_default();
    let width = u16::try_from(longest + 2).unwrap_or(area.width).min(area.width);
    let height = u16::try_from(HELP.len()).unwrap_or(area.height).min(area.height);
    let place = Rect::new(area.x + (area.width - width) / 2, area.y + (area.height - height) / 2, width, height);
    Clear.render(place, buffer);
    buffer.set_style(place, Modifier::REVERSED);
    Paragraph::new(HELP.map(Line::from).to_vec()).render(place, buffer);
}

#[cfg(test)]
#[path = "view_tests.rs"]
mod tests;
