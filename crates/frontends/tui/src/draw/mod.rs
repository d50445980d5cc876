//! Renders the UI state into a buffer.

mod charts;
mod devices;
mod dialog;
mod header;
mod health;
mod list;
mod map;
mod node;
mod overlay;
mod problems;
mod processes;
mod section;
mod spark;
mod targets;
mod waiting;

pub(crate) use charts::Grid as ChartGrid;
pub(crate) use list::column_at;
pub(crate) use map::grid as map_grid;
pub(crate) use node::overflow as node_overflow;
pub(crate) use overlay::help_overflow;
pub(crate) use processes::{
    column_at as process_column_at, columns as process_columns, row_at as process_row_at,
    rows as process_rows,
};

use crate::app::{App, Overlay, Page};
use crate::text::width;
use crate::theme::{Palette, Role};
use ratatui::buffer::Buffer;
use ratatui::layout::Rect;
use ratatui::style::Style;

/// Minimum terminal size for the three-line header with gauges.
const FULL_HEADER_MIN_HEIGHT: u16 = 16;
const FULL_HEADER_MIN_WIDTH: u16 = 64;

/// The regions of the screen.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Areas {
    pub(crate) header: Rect,
    problems: Rect,
    waiting: Rect,
    /// The column titles, or the map's legend.
    pub(crate) titles: Rect,
    pub(crate) body: Rect,
    pub(crate) footer: Rect,
}

pub(crate) fn areas(app: &App) -> Areas {
    let (width, height) = app.size;
    let header = match (app.page, width, height) {
        (_, _, 0..=3) => 0,
        (page, ..) if page.node().is_some() => 1,
        (_, _, 4..=6) => 1,
        (_, w, h) if w >= FULL_HEADER_MIN_WIDTH && h >= FULL_HEADER_MIN_HEIGHT => 3,
        _ => 2,
    };
    let problems = problems::height(app);
    let waiting = waiting::height(app);
    let top = header + problems + waiting;
    let titles = u16::from(!matches!(app.page, Page::Node(..) | Page::Process(..)) && height >= 2);
    let footer = match app.overlay {
        Overlay::Prompt(_) => 4,
        _ if app.non_interactive => 0,
        _ => u16::from(height >= 5),
    };
    let footer = footer.min(height.saturating_sub(top + titles));

    let row = |y: u16, height: u16| Rect {
        x: 0,
        y,
        width,
        height,
    };
    let body = height - top - titles - footer;
    Areas {
        header: row(0, header),
        problems: row(header, problems),
        waiting: row(header + problems, waiting),
        titles: row(top, titles),
        body: row(top + titles, body),
        footer: row(height - footer, footer),
    }
}

impl App {
    /// Draws the UI and returns the position of the terminal cursor, if it should be visible.
    pub fn draw(&self, buffer: &mut Buffer) -> Option<(u16, u16)> {
        let mut painter = Painter {
            buffer,
            palette: self.palette,
        };
        let areas = areas(self);
        header::draw(self, &mut painter, areas.header);
        problems::draw(self, &mut painter, areas.problems);
        waiting::draw(self, &mut painter, areas.waiting);
        match (&self.table, self.page) {
            (None, _) => header::waiting(self, &mut painter, areas.body),
            (Some(_), Page::Processes(_)) => {
                processes::draw(self, &mut painter, areas.titles, areas.body);
            }
            (Some(table), Page::Node(id, scroll) | Page::Process(id, scroll)) => {
                node::draw(self, table, id, scroll, &mut painter, areas.body);
            }
            (Some(table), Page::List) => {
                list::draw(self, table, &mut painter, areas.titles, areas.body);
            }
            (Some(table), Page::Map) => {
                map::draw(self, table, &mut painter, areas.titles, areas.body);
            }
        }

        let screen = Rect::new(0, 0, self.size.0, self.size.1);
        if !matches!(self.overlay, Overlay::Prompt(_)) {
            header::footer(self, &mut painter, areas.footer);
        }
        match &self.overlay {
            Overlay::Prompt(prompt) => return overlay::prompt(prompt, &mut painter, areas.footer),
            Overlay::Dialog(open) => return dialog::draw(open, &mut painter, screen),
            Overlay::Menu(menu) => overlay::menu(self, menu, &mut painter, screen),
            Overlay::Help(scroll) => overlay::help(*scroll, &mut painter, screen),
            Overlay::Charts(charts) => charts::draw(charts, &mut painter, screen),
            Overlay::Targets(view) => targets::draw(view, &mut painter, screen),
            Overlay::None => {}
        }
        None
    }
}

/// Shortens a name to `max_width`, keeping the end because that is where node names usually differ.
fn truncate_start(name: &str, max_width: usize) -> std::borrow::Cow<'_, str> {
    if width(name) <= max_width {
        return name.into();
    }
    let end = name
        .char_indices()
        .map(|(i, _)| &name[i..])
        .find(|t| width(t) < max_width)
        .unwrap_or("");
    format!("…{end}").into()
}

/// Draws into a buffer, clipping at its edges.
pub(crate) struct Painter<'a> {
    pub(crate) buffer: &'a mut Buffer,
    pub(crate) palette: Palette,
}

impl Painter<'_> {
    pub(crate) fn style(&self, role: Role) -> Style {
        self.palette.style(role)
    }

    /// Draws `text`, truncated to `max_width` with an ellipsis. Returns the width drawn.
    pub(crate) fn text(&mut self, x: u16, y: u16, max_width: u16, text: &str, style: Style) -> u16 {
        let area = self.buffer.area;
        if y >= area.bottom() || x >= area.right() {
            return 0;
        }
        let max_width = max_width.min(area.right() - x);
        if max_width == 0 {
            return 0;
        }

        if width(text) <= max_width as usize {
            return self
                .buffer
                .set_stringn(x, y, text, max_width as usize, style)
                .0
                - x;
        }
        let (end, _) = self
            .buffer
            .set_stringn(x, y, text, max_width as usize - 1, style);
        self.buffer.set_string(end, y, "…", style);
        end + 1 - x
    }

    /// Like [`Painter::text`], but right-aligned.
    pub(crate) fn text_right(&mut self, x: u16, y: u16, max_width: u16, text: &str, style: Style) {
        let text_width = (width(text) as u16).min(max_width);
        self.text(x + max_width - text_width, y, text_width, text, style);
    }

    /// Draws consecutive spans until one does not fit. Only the first may be truncated. Returns the
    /// width drawn.
    pub(crate) fn spans(
        &mut self,
        x: u16,
        y: u16,
        max_width: u16,
        spans: &[(String, Style)],
    ) -> u16 {
        let mut used = 0;
        for (i, (text, style)) in spans.iter().enumerate() {
            if i > 0 && used + width(text) as u16 > max_width {
                break;
            }
            used += self.text(x + used, y, max_width.saturating_sub(used), text, *style);
        }
        used
    }

    pub(crate) fn fill(&mut self, area: Rect, style: Style) {
        let area = area.intersection(self.buffer.area);
        self.buffer.set_style(area, style);
    }

    pub(crate) fn clear(&mut self, area: Rect) {
        let area = area.intersection(self.buffer.area);
        for position in area.positions() {
            self.buffer[position].reset();
        }
    }
}
