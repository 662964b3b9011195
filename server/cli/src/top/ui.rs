//! State of the user interface, and the effect of each key.

use clap::ValueEnum;
use crossterm::event::{KeyCode, KeyEvent, KeyModifiers};
use quipu_sdk::NodeId;

use super::figures::{Figures, LogFigures};

/// Maximum length of the filter. No log has a longer name.
const MAX_FILTER_CHARS: usize = 255;

/// Order of the logs.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, ValueEnum)]
pub(super) enum Sort {
    /// Name.
    #[default]
    Name,
    /// Records per second, highest first.
    Rate,
    /// Lag, highest first.
    Lag,
    /// End offset, highest first.
    End,
    /// Node of the leader; logs without a leader first.
    Leader,
}

impl Sort {
    pub(super) const fn name(self) -> &'static str {
        match self {
            Self::Name => "name",
            Self::Rate => "rate",
            Self::Lag => "lag",
            Self::End => "end",
            Self::Leader => "leader",
        }
    }

    const fn next(self) -> Self {
        match self {
            Self::Name => Self::Rate,
            Self::Rate => Self::Lag,
            Self::Lag => Self::End,
            Self::End => Self::Leader,
            Self::Leader => Self::Name,
        }
    }
}

/// Table in which keys move the selection.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Focus {
    Nodes,
    Logs,
}

/// Effect of a key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Action {
    /// Draws the next frame.
    Draw,
    /// Takes a sample now, because other logs are needed.
    Sample,
    Quit,
}

/// State of the user interface.
#[derive(Clone, Debug)]
pub(super) struct Ui {
    pub(super) focus: Focus,
    pub(super) sort: Sort,
    pub(super) reversed: bool,
    /// True while no new samples are shown.
    pub(super) paused: bool,
    /// True while the list of keys is shown.
    pub(super) help: bool,
    /// True while keys edit the filter.
    pub(super) editing: bool,
    filter: String,
    /// Id of the selected node. A row number would not do, because rows move between samples.
    node: Option<NodeId>,
    /// Selected log, by name.
    log: Option<String>,
}

impl Ui {
    pub(super) fn new(sort: Sort, filter: String) -> Self {
        Self {
            focus: Focus::Logs,
            sort,
            reversed: false,
            paused: false,
            help: false,
            editing: false,
            filter,
            node: None,
            log: None,
        }
    }

    /// Returns the text that the names of shown logs contain.
    pub(super) fn filter(&self) -> &str {
        &self.filter
    }

    /// Returns the logs that match the filter, in the selected order.
    pub(super) fn logs<'a>(&self, figures: &'a Figures) -> Vec<&'a LogFigures> {
        let fits = |log: &&LogFigures| log.log.log.name.as_str().contains(self.filter.as_str());
        let mut logs: Vec<&LogFigures> = figures.logs.iter().filter(fits).collect();
        // A log with an unknown rate comes after an idle one.
        let rate = |log: &LogFigures| log.records.unwrap_or(-1.0);
        // The sort is stable: equal logs stay in the order of their names.
        match self.sort {
            Sort::Name => {}
            Sort::Rate => logs.sort_by(|one, other| rate(other).total_cmp(&rate(one))),
            Sort::Lag => logs.sort_by_key(|log| std::cmp::Reverse((log.lag, log.behind))),
            Sort::End => logs.sort_by_key(|log| std::cmp::Reverse(log.log.range.end())),
            Sort::Leader => logs.sort_by_key(|log| (log.log.leader, log.log.is_asleep())),
        }
        if self.reversed {
            logs.reverse();
        }
        logs
    }

    /// Returns the row of the selected node, or the first row.
    pub(super) fn node_row(&self, figures: &Figures) -> usize {
        figures.nodes.iter().position(|node| Some(node.node.id) == self.node).unwrap_or_default()
    }

    /// Returns the row of the selected log among `logs`, or the first row.
    pub(super) fn log_row(&self, logs: &[&LogFigures]) -> usize {
        let selected = |log: &&LogFigures| Some(log.log.log.name.as_str()) == self.log.as_deref();
        logs.iter().position(selected).unwrap_or_default()
    }

    /// Handles a key; `page` is the number of rows on a page.
    pub(super) fn key(&mut self, key: KeyEvent, figures: Option<&Figures>, page: usize) -> Action {
        if key.modifiers.contains(KeyModifiers::CONTROL) {
            return match key.code {
                KeyCode::Char('c') => Action::Quit,
                _ => Action::Draw,
            };
        }
        if self.editing {
            return self.edit(key.code);
        }
        if self.help {
            self.help = false;
            return if key.code == KeyCode::Char('q') { Action::Quit } else { Action::Draw };
        }
        match key.code {
            KeyCode::Char('q') => return Action::Quit,
            KeyCode::Char('?' | 'h') => self.help = true,
            KeyCode::Char('p' | ' ') => self.paused = !self.paused,
            KeyCode::Char('s') => self.sort = self.sort.next(),
            KeyCode::Char('r') => self.reversed = !self.reversed,
            KeyCode::Char('/') => self.editing = true,
            KeyCode::Esc => return self.clear_filter(),
            KeyCode::Tab | KeyCode::BackTab => {
                self.focus = if self.focus == Focus::Logs { Focus::Nodes } else { Focus::Logs };
            }
            code => self.go(code, figures, page),
        }
        Action::Draw
    }

    /// Edits the filter. It applies to the known logs at once, and to the next sample after Enter.
    fn edit(&mut self, code: KeyCode) -> Action {
        match code {
            KeyCode::Enter => {
                self.editing = false;
                return Action::Sample;
            }
            KeyCode::Esc => return self.clear_filter(),
            KeyCode::Backspace => {
                self.filter.pop();
            }
            // Names of logs contain no other characters.
            KeyCode::Char(char) if char.is_ascii_graphic() && self.filter.len() < MAX_FILTER_CHARS => {
                self.filter.push(char);
            }
            _ => {}
        }
        Action::Draw
    }

    fn clear_filter(&mut self) -> Action {
        self.editing = false;
        if self.filter.is_empty() {
            return Action::Draw;
        }
        self.filter.clear();
        Action::Sample
    }

    /// Moves the selection in the table that has the focus.
    fn go(&mut self, code: KeyCode, figures: Option<&Figures>, page: usize) {
        let Some(figures) = figures else { return };
        let logs = self.logs(figures);
        let (row, rows) = match self.focus {
            Focus::Nodes => (self.node_row(figures), figures.nodes.len()),
            Focus::Logs => (self.log_row(&logs), logs.len()),
        };
        let row = match code {
            KeyCode::Up | KeyCode::Char('k') => row.saturating_sub(1),
            KeyCode::Down | KeyCode::Char('j') => row + 1,
            KeyCode::PageUp => row.saturating_sub(page),
            KeyCode::PageDown => row + page,
            KeyCode::Home | KeyCode::Char('g') => 0,
            KeyCode::End | KeyCode::Char('G') => rows,
            _ => return,
        };
        let row = row.min(rows.saturating_sub(1));
        match self.focus {
            Focus::Nodes => self.node = figures.nodes.get(row).map(|node| node.node.id),
            Focus::Logs => self.log = logs.get(row).map(|log| log.log.log.name.to_string()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::super::figures::tests::{log, node, sample};
    use super::*;

    fn figures() -> Figures {
        let logs = |ends: [u64; 3]| {
            let [a, b, c] = ends;
            vec![log("billing/eu", 1, a, &[0, 9]), log("orders", 2, b, &[0, 0]), log("returns", 3, c, &[0, 4])]
        };
        let before = sample(10, vec![node(1, 0), node(2, 0)], logs([100, 100, 100]));
        Figures::of(Some(&before), &sample(11, vec![node(1, 9), node(2, 9)], logs([105, 150, 100])))
    }

    fn press(ui: &mut Ui, figures: &Figures, keys: &[KeyCode]) -> Action {
        keys.iter().fold(Action::Draw, |_, code| ui.key(KeyEvent::from(*code), Some(figures), 2))
    }

    fn shown(ui: &Ui, figures: &Figures) -> Vec<String> {
        ui.logs(figures).iter().map(|log| log.log.log.name.to_string()).collect()
    }

    #[test]
    fn logs_are_sorted_by_the_column_chosen_with_s() {
        let figures = figures();
        let mut ui = Ui::new(Sort::Name, String::new());
        let check = |ui: &Ui, sort, expect: [&str; 3]| {
            assert_eq!((ui.sort, shown(ui, &figures)), (sort, expect.map(str::to_owned).to_vec()));
        };
        check(&ui, Sort::Name, ["billing/eu", "orders", "returns"]);
        press(&mut ui, &figures, &[KeyCode::Char('s')]);
        check(&ui, Sort::Rate, ["orders", "billing/eu", "returns"]);
        press(&mut ui, &figures, &[KeyCode::Char('s')]);
        check(&ui, Sort::Lag, ["billing/eu", "returns", "orders"]);
        press(&mut ui, &figures, &[KeyCode::Char('r')]);
        check(&ui, Sort::Lag, ["orders", "returns", "billing/eu"]);
    }

    #[test]
    fn selected_log_stays_selected_when_rows_move() {
        let figures = figures();
        let mut ui = Ui::new(Sort::Name, String::new());
        press(&mut ui, &figures, &[KeyCode::Char('j')]);
        assert_eq!(ui.log_row(&ui.logs(&figures)), 1);
        press(&mut ui, &figures, &[KeyCode::Char('s')]);
        assert_eq!(ui.log_row(&ui.logs(&figures)), 0, "orders comes first by rate");
        // Moving stops at the ends.
        press(&mut ui, &figures, &[KeyCode::PageDown, KeyCode::Down, KeyCode::Down]);
        assert_eq!(ui.log_row(&ui.logs(&figures)), 2);
        press(&mut ui, &figures, &[KeyCode::Home, KeyCode::Up]);
        assert_eq!(ui.log_row(&ui.logs(&figures)), 0);
        press(&mut ui, &figures, &[KeyCode::Tab, KeyCode::Char('G')]);
        assert_eq!((ui.node_row(&figures), ui.log_row(&ui.logs(&figures))), (1, 0), "nodes have the focus");
    }

    #[test]
    fn filter_can_be_entered_kept_and_cleared() {
        let figures = figures();
        let mut ui = Ui::new(Sort::Name, String::new());
        let keys = [KeyCode::Char('/'), KeyCode::Char('r'), KeyCode::Char('q'), KeyCode::Backspace];
        assert_eq!(press(&mut ui, &figures, &keys), Action::Draw, "q is a letter here");
        assert_eq!((ui.filter(), ui.editing), ("r", true));
        assert_eq!(shown(&ui, &figures), ["orders", "returns"]);
        assert_eq!(press(&mut ui, &figures, &[KeyCode::Char('d'), KeyCode::Char('ä'), KeyCode::Enter]), Action::Sample);
        assert_eq!((ui.filter(), ui.editing), ("rd", false));
        assert_eq!(shown(&ui, &figures), ["orders"]);
        assert_eq!(press(&mut ui, &figures, &[KeyCode::Esc]), Action::Sample);
        assert_eq!(shown(&ui, &figures).len(), 3);
    }

    #[test]
    fn q_and_control_c_quit_and_help_ends_with_any_key() {
        let figures = figures();
        let mut ui = Ui::new(Sort::Name, String::new());
        assert_eq!(press(&mut ui, &figures, &[KeyCode::Char('q')]), Action::Quit);
        press(&mut ui, &figures, &[KeyCode::Char('?')]);
        assert!(ui.help);
        assert_eq!(press(&mut ui, &figures, &[KeyCode::Char('s')]), Action::Draw);
        assert_eq!((ui.help, ui.sort), (false, Sort::Name), "the key only ended the help");
        press(&mut ui, &figures, &[KeyCode::Char('/')]);
        let interrupt = KeyEvent::new(KeyCode::Char('c'), KeyModifiers::CONTROL);
        assert_eq!(ui.key(interrupt, Some(&figures), 2), Action::Quit, "even while a filter is written");
    }
}
