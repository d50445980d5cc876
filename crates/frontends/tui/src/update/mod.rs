//! Applies inputs to the state of the UI. It performs no I/O.

mod keys;
mod map;
mod processes;

use crate::app::{App, Effect, Input, Overlay, Page};
use crate::draw;
use crate::filter::Filter;
use crate::prepared::PreparedTable;
use crate::problems::Problems;
use peermon_expr::Error;
use peermon_model::Instant;

impl App {
    /// Processes an input and returns whether the screen must be redrawn.
    pub fn handle(&mut self, input: Input, now: Instant) -> bool {
        let previous = self.now;
        self.now = now.max(previous);

        match input {
            Input::Key(key) => return self.handle_key(key),
            Input::Mouse(mouse) => return self.handle_mouse(mouse),
            Input::Resize(columns, rows) => {
                self.size = (columns, rows);
                self.scroll_to_cursor();
                self.scroll_to_process();
            }
            Input::RequestSent => {
                self.connection.handle_request(self.now);
                return false;
            }
            Input::Table(prepared) => self.update_table(*prepared),
            Input::Problems(list) => {
                self.problems = Problems::new(list);
                self.scroll_to_cursor();
            }
            Input::WaitingJobs(list) => {
                self.waiting_jobs = list;
                self.scroll_to_cursor();
            }
            Input::Backfill(backfill) => self.history.backfill(&backfill),
            Input::Charts(data) => {
                if let Overlay::Charts(charts) = &mut self.overlay {
                    charts.update(*data);
                }
            }
            Input::Targets(data) => {
                if let Overlay::Targets(targets) = &mut self.overlay {
                    targets.update(data);
                }
            }
            Input::Performed(result) => {
                if let Overlay::Dialog(dialog) = &mut self.overlay {
                    dialog.finish(result);
                }
            }
            Input::Node(stats) => self.update_node(*stats),
            Input::Process(pid, details) => self.node.set_details(pid, *details),
            Input::Failed(error, retry) => self.connection.handle_failure(error, self.now + retry),
            // Redraw once a second to update the displayed ages.
            Input::Tick => {
                return self.now.as_nanos() / 1_000_000_000 != previous.as_nanos() / 1_000_000_000;
            }
        }
        true
    }

    /// Filters nodes by an expression or a substring of their name. An empty string clears the
    /// filter.
    ///
    /// # Errors
    ///
    /// Returns an error and keeps the current filter if the expression is invalid.
    pub fn set_filter(&mut self, text: &str) -> Result<(), Error> {
        self.list.filter = Filter::parse(text, self.table.as_ref())?;
        self.rebuild_lines();
        Ok(())
    }

    /// Switches to `page`. Details are polled and kept only for the open node.
    fn open_page(&mut self, page: Page) {
        if page.node() != self.page.node() {
            let node = page.node().and_then(|id| self.table.as_ref()?.find(id));
            self.emit(Effect::PollNode(node.map(|n| n.view.id.clone())));
            self.node.clear();
        }
        self.page = page;
    }

    fn update_table(&mut self, prepared: PreparedTable) {
        let PreparedTable {
            mut table,
            has_data,
            name_width,
        } = prepared;
        self.connection.handle_response(self.now);
        // Discard a response that was in flight when the user paused, unless it is the first.
        if self.is_frozen() {
            return self.retire(Some(table));
        }

        table.received_at = self.now;
        self.history.record(&table.nodes, self.now);
        self.columns.update(has_data, name_width);
        let previous = self.table.replace(table);
        self.retire(previous);
        self.rebuild_lines();
    }

    fn rebuild_lines(&mut self) {
        let table_age = self.table_age();
        let Some(table) = &self.table else { return };
        self.list.rebuild(table, table_age);
        self.scroll_to_cursor();
    }

    /// Scrolls just far enough to make the cursor visible.
    fn scroll_to_cursor(&mut self) {
        let line = self.cursor_line();
        let visible = draw::areas(self).body.height as usize;
        if self.page == Page::Map {
            let grid = draw::map_grid(self);
            let row = line.and_then(|line| Some(grid.locate(line)?.0));
            self.list.scroll_to(row, visible, grid.rows.len());
        } else {
            self.list.scroll_to(line, visible, self.list.lines().len());
        }
    }
}
