//! Navigation in the process views.

use crate::app::{App, Effect, Page};
use crate::draw;
use crate::processes::NodeStats;
use crate::table::Id;

/// A navigation or sort action in the process views.
#[derive(Clone, Copy)]
pub(super) enum Move {
    Rows(isize),
    First,
    Last,
    Sort(isize),
    Reverse,
    /// Sort by the column at this x coordinate.
    SortAt(u16),
}

impl App {
    /// Returns whether `id` is the daemon's own node.
    fn is_local(&self, id: Id) -> bool {
        self.table
            .as_ref()
            .and_then(|t| t.find(id))
            .is_some_and(|n| n.view.this)
    }

    /// Applies new statistics of the open node, unless the UI is paused and already has some.
    pub(crate) fn update_node(&mut self, stats: NodeStats) {
        let is_open = self.page.node() == Some(Id::new(&stats.id));
        if !is_open || (self.connection.is_paused() && self.node.stats.is_some()) {
            return;
        }
        self.node.update(stats, self.now);
        self.request_details();
        self.scroll_to_process();
    }

    /// Requests the details of the open process, if it is local and still listed.
    fn request_details(&mut self) {
        if let (Page::Process(id, _), Some((p, false))) = (self.page, &self.node.process)
            && self.is_local(id)
        {
            self.emit(Effect::InspectProcess(
                p.pid,
                p.running_seconds.map(|r| r.max(0.0) as u64),
            ));
        }
    }

    pub(super) fn move_processes(&mut self, id: Id, step: Move) {
        let order: Vec<u32> = self.node.sorted_processes().iter().map(|p| p.pid).collect();
        let last = order.len().saturating_sub(1);
        let index = self
            .node
            .cursor
            .and_then(|pid| order.iter().position(|p| *p == pid));

        let target = match step {
            Move::Rows(delta) => index
                .map_or(self.node.top, |index| index.saturating_add_signed(delta))
                .min(last),
            Move::First => 0,
            Move::Last => last,
            Move::Reverse => {
                self.node.reversed = !self.node.reversed;
                return self.scroll_to_process();
            }
            Move::Sort(delta) => {
                let visible: Vec<usize> = draw::process_columns(self).collect();
                let index = visible
                    .iter()
                    .position(|c| *c == self.node.sort)
                    .unwrap_or(0);
                if let Some(column) = visible
                    .get(index.saturating_add_signed(delta))
                    .filter(|c| **c != self.node.sort)
                {
                    self.node.sort_by(*column);
                }
                return self.scroll_to_process();
            }
            Move::SortAt(x) => {
                if let Some(column) = draw::process_column_at(self, x) {
                    self.node.sort_by(column);
                }
                return self.scroll_to_process();
            }
        };

        self.node.cursor = order.get(target).copied();
        if matches!(self.page, Page::Process(..)) {
            self.open_process(id);
        }
        self.scroll_to_process();
    }

    /// Opens the selected process, or selects the first visible one if there is no selection.
    pub(super) fn open_process(&mut self, id: Id) {
        let process = self
            .node
            .sorted_processes()
            .into_iter()
            .find(|p| Some(p.pid) == self.node.cursor)
            .cloned();
        let Some(process) = process else {
            self.node.cursor = self
                .node
                .sorted_processes()
                .get(self.node.top)
                .map(|p| p.pid);
            return;
        };
        self.node.process = Some((process, false));
        self.open_page(Page::Process(id, 0));
        self.request_details();
    }

    /// Scrolls just far enough to make the selected process visible.
    pub(super) fn scroll_to_process(&mut self) {
        let rows = draw::process_rows(self).max(1);
        let order = self.node.sorted_processes();
        let index = self
            .node
            .cursor
            .and_then(|pid| order.iter().position(|p| p.pid == pid));
        let max_top = order.len().saturating_sub(rows);
        if let Some(index) = index {
            self.node.top = self.node.top.clamp((index + 1).saturating_sub(rows), index);
        }
        self.node.top = self.node.top.min(max_top);
    }
}
