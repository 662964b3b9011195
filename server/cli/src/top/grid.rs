//! A table that fits into a given width: the least important columns are left out first, and then
//! the first column is cut.

use ratatui::buffer::Buffer;
use ratatui::layout::Rect;
use ratatui::style::Style;

/// Blanks between two columns.
const GAP: usize = 2;
/// Minimum width of the first column.
const MIN_FIRST_WIDTH: usize = 6;

/// A column of a table.
#[derive(Clone, Copy, Debug)]
pub(super) struct Column {
    pub(super) heading: &'static str,
    pub(super) align: Align,
    /// Columns of the lowest weight are left out first.
    pub(super) weight: u8,
}

/// Alignment of a cell's text.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Align {
    Left,
    Right,
}

/// A cell of a table.
#[derive(Clone, Debug)]
pub(super) struct Cell {
    pub(super) text: String,
    pub(super) style: Style,
}

impl Cell {
    pub(super) fn new(text: impl Into<String>, style: Style) -> Self {
        Self { text: text.into(), style }
    }
}

impl<T: Into<String>> From<T> for Cell {
    fn from(text: T) -> Self {
        Self::new(text, Style::new())
    }
}

/// A table of cells, each row with a cell for each column.
pub(super) struct Grid<'a> {
    pub(super) columns: &'a [Column],
    pub(super) rows: Vec<Vec<Cell>>,
    /// Style of the heading.
    pub(super) heading: Style,
    /// Index and style of the selected row.
    pub(super) selected: Option<(usize, Style)>,
}

impl Grid<'_> {
    /// Draws the heading and the page of rows that contains the selected one.
    pub(super) fn draw(&self, area: Rect, buffer: &mut Buffer) {
        if area.height == 0 {
            return;
        }
        let width = usize::from(area.width);
        let widths = self.widths(width);
        let headings = self.columns.iter().map(|column| Cell::new(column.heading, self.heading)).collect::<Vec<_>>();
        self.line(&headings, &widths, Rect { height: 1, ..area }, buffer);
        let height = usize::from(area.height - 1);
        let selected = self.selected.map_or(0, |(row, _)| row);
        let first = page_start(selected, height);
        let shown = self.rows.iter().enumerate().skip(first).take(height);
        for ((position, row), y) in shown.zip(area.y + 1..) {
            let place = Rect { y, height: 1, ..area };
            self.line(row, &widths, place, buffer);
            if let Some((selected, style)) = self.selected
                && selected == position
            {
                buffer.set_style(place, style);
            }
        }
    }

    /// Returns the width of each column, or `None` for a column that is left out.
    ///
    /// Each column starts as wide as its widest cell. While the table is wider than `available`, the first column is
    /// cut if that is enough and leaves it at least half of its width. Otherwise the column of the lowest weight is
    /// left out.
    fn widths(&self, available: usize) -> Vec<Option<usize>> {
        let full_width = |(position, column): (usize, &Column)| {
            let cells = self.rows.iter().filter_map(|row| row.get(position)).map(|cell| cell.text.chars().count());
            Some(cells.chain([column.heading.chars().count()]).max().unwrap_or_default())
        };
        let mut widths: Vec<Option<usize>> = self.columns.iter().enumerate().map(full_width).collect();
        loop {
            let kept = widths.iter().flatten();
            let total_width = kept.clone().sum::<usize>() + GAP * kept.count().saturating_sub(1);
            let first_width = widths.first().copied().flatten().unwrap_or_default();
            let excess = total_width.saturating_sub(available);
            if excess == 0 {
                return widths;
            }
            let others = (1..widths.len()).filter(|column| widths[*column].is_some());
            let least_important = others.min_by_key(|column| self.columns[*column].weight);
            match least_important {
                // A name that is slightly cut is better than a missing column.
                Some(_) if excess <= first_width.saturating_sub(MIN_FIRST_WIDTH.max(first_width / 2)) => {
                    widths[0] = Some(first_width - excess);
                }
                Some(column) => widths[column] = None,
                None => widths[0] = Some(available),
            }
        }
    }

    /// Draws one row of `cells` into `area`.
    fn line(&self, cells: &[Cell], widths: &[Option<usize>], area: Rect, buffer: &mut Buffer) {
        let mut x = usize::from(area.x);
        for ((cell, column), width) in cells.iter().zip(self.columns).zip(widths) {
            let Some(width) = *width else { continue };
            let text = cut(&cell.text, width);
            let blank = width.saturating_sub(text.chars().count());
            let start = if column.align == Align::Right { x + blank } else { x };
            if let Ok(start) = u16::try_from(start) {
                buffer.set_stringn(start, area.y, &text, width, cell.style);
            }
            x += width + GAP;
        }
    }
}

/// Returns the first row of the page, of `height` rows, that contains `row`.
pub(super) const fn page_start(row: usize, height: usize) -> usize {
    match height {
        0 => row,
        height => row / height * height,
    }
}

/// Returns at most `width` characters of `text`. An ellipsis marks a cut.
pub(super) fn cut(text: &str, width: usize) -> String {
    if text.chars().count() <= width {
        return text.to_owned();
    }
    let kept: String = text.chars().take(width.saturating_sub(1)).collect();
    format!("{kept}…")
}

#[cfg(test)]
mod tests {
    use super::*;

    const COLUMNS: [Column; 4] = [
        Column { heading: "log", align: Align::Left, weight: 9 },
        Column { heading: "leader", align: Align::Right, weight: 7 },
        Column { heading: "term", align: Align::Right, weight: 1 },
        Column { heading: "lag", align: Align::Right, weight: 8 },
    ];

    fn drawn(width: u16, height: u16, selected: usize) -> Vec<String> {
        let row = |name: &str, lag: &str| vec![name.into(), "1".into(), "12".into(), lag.into()];
        let rows = vec![row("orders", "0"), row("billing/europe/paid", "7"), row("x", "123")];
        let grid = Grid {
            columns: &COLUMNS,
            rows,
            heading: Style::new(),
            selected: Some((selected, Style::new().reversed())),
        };
        let area = Rect::new(0, 0, width, height);
        let mut buffer = Buffer::empty(area);
        grid.draw(area, &mut buffer);
        let line = |y| (0..width).map(|x| buffer[(x, y)].symbol().to_owned()).collect::<String>();
        (0..height).map(|y| line(y).trim_end().to_owned()).collect()
    }

    #[test]
    fn columns_are_as_wide_as_necessary() {
        assert_eq!(
            drawn(50, 4, 0),
            [
                "log                  leader  term  lag",
                "orders                    1    12    0",
                "billing/europe/paid       1    12    7",
                "x                         1    12  123",
            ]
        );
    }

    #[test]
    fn narrow_screen_shortens_names_and_hides_unimportant_columns() {
        assert_eq!(
            drawn(36, 3, 0),
            [
                "log                leader  term  lag",
                "orders                  1    12    0",
                "billing/europe/p…       1    12    7"
            ]
        );
        assert_eq!(
            drawn(25, 3, 0),
            ["log           leader  lag", "orders             1    0", "billing/eur…       1    7"]
        );
        assert_eq!(drawn(8, 3, 0), ["log", "orders", "billing…"]);
        assert_eq!(drawn(0, 1, 0), [""]);
    }

    #[test]
    fn page_with_the_selected_row_is_shown() {
        assert_eq!(drawn(50, 3, 2)[1], "x                         1    12  123");
        assert_eq!(page_start(7, 3), 6);
        assert_eq!(page_start(5, 0), 5);
    }
}
