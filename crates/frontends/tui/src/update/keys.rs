//! Keyboard and mouse handling.

use super::processes::Move;
use crate::action::{Dialog, DialogOutcome};
use crate::app::{App, Effect, Overlay, Page};
use crate::charts::Charts;
use crate::column::{ColumnIndex, NAME};
use crate::draw;
use crate::list::Selection;
use crate::menu::{Menu, MenuKind};
use crate::prompt::{Prompt, PromptOutcome};
use crate::table::{Id, Node};
use crate::targets::Targets;
use ratatui::crossterm::event::{
    KeyCode, KeyEvent, KeyEventKind, KeyModifiers, MouseButton, MouseEvent, MouseEventKind,
};
use ratatui::layout::{Position, Rect};
use std::time::Duration;

/// Maximum time between the clicks of a double click.
const DOUBLE_CLICK: Duration = Duration::from_millis(400);
/// Lines scrolled per wheel step.
const WHEEL_LINES: usize = 3;

/// A vertical cursor movement.
#[derive(Clone, Copy)]
enum Step {
    Lines(isize),
    Pages(isize),
    First,
    Last,
}

impl App {
    pub(super) fn handle_key(&mut self, key: KeyEvent) -> bool {
        if key.kind == KeyEventKind::Release {
            return false;
        }

        let control = key.modifiers.contains(KeyModifiers::CONTROL);
        match key.code {
            KeyCode::Char('c') if control => self.emit(Effect::Quit),
            KeyCode::Char('z') if control => self.emit(Effect::Suspend),
            KeyCode::Char('l') if control => self.emit(Effect::Redraw),
            _ => match std::mem::replace(&mut self.overlay, Overlay::None) {
                Overlay::Prompt(prompt) => self.key_in_prompt(prompt, key),
                Overlay::Dialog(dialog) => self.key_in_dialog(dialog, key),
                Overlay::Menu(menu) => self.key_in_menu(menu, key),
                Overlay::Help(scroll) => self.key_in_help(scroll, key),
                Overlay::Charts(charts) => self.key_in_charts(charts, key),
                Overlay::Targets(targets) => self.key_in_targets(targets, key),
                Overlay::None => self.key_on_page(key),
            },
        }
        true
    }

    fn key_in_prompt(&mut self, mut prompt: Prompt, key: KeyEvent) {
        match prompt.handle_key(key, self.table.as_ref()) {
            PromptOutcome::Editing => self.overlay = Overlay::Prompt(prompt),
            PromptOutcome::Cancelled => {}
            PromptOutcome::Submitted(text) => {
                if let Err(e) = self.set_filter(&text) {
                    prompt.error = Some(e);
                    self.overlay = Overlay::Prompt(prompt);
                }
            }
        }
        self.scroll_to_cursor();
    }

    fn key_in_dialog(&mut self, mut dialog: Box<Dialog>, key: KeyEvent) {
        match dialog.handle_key(key) {
            DialogOutcome::Open => {}
            DialogOutcome::Closed => return,
            DialogOutcome::Submitted(action) => self.emit(Effect::Perform(action)),
        }
        self.overlay = Overlay::Dialog(dialog);
    }

    /// Returns the open node, or else the selected one unless the filter hides it.
    fn current_node(&self) -> Option<&Node> {
        let id = match (self.page.node(), &self.list.cursor) {
            (Some(id), _) => id,
            (None, Some(Selection::Node(id))) if self.cursor_line().is_some() => *id,
            _ => return None,
        };
        self.table.as_ref()?.find(id)
    }

    /// Opens a dialog. If `make` has nothing to act on, the first line is selected for it.
    fn open_dialog(&mut self, make: fn(&App) -> Option<Dialog>) {
        let dialog = make(self).or_else(|| {
            self.step(Step::Lines(0));
            make(self)
        });
        if let Some(dialog) = dialog {
            self.overlay = Overlay::Dialog(Box::new(dialog));
        }
    }

    fn key_in_menu(&mut self, mut menu: Menu, key: KeyEvent) {
        let last = menu.items.len().saturating_sub(1);
        match key.code {
            KeyCode::Esc | KeyCode::Char('q') => return,
            KeyCode::Char('s') if menu.kind == MenuKind::Sort => return,
            KeyCode::Char('c') if menu.kind != MenuKind::Sort => return,
            KeyCode::Enter if menu.kind == MenuKind::Columns => return,
            KeyCode::Enter | KeyCode::Char(' ') => return self.apply_menu_choice(menu),
            KeyCode::Char('S') if menu.kind == MenuKind::Sort => {
                self.list.reversed = !self.list.reversed;
                self.rebuild_lines();
            }
            KeyCode::Up | KeyCode::Char('k') => menu.selected = menu.selected.saturating_sub(1),
            KeyCode::Down | KeyCode::Char('j') => menu.selected = (menu.selected + 1).min(last),
            KeyCode::PageUp | KeyCode::Home => menu.selected = 0,
            KeyCode::PageDown | KeyCode::End => menu.selected = last,
            _ => {}
        }
        self.overlay = Overlay::Menu(menu);
    }

    fn open_menu(&mut self, kind: MenuKind) {
        let current = match kind {
            MenuKind::Sort => self.list.sort,
            MenuKind::Columns => NAME,
            MenuKind::Colour => self.colour,
        };
        self.overlay = Overlay::Menu(Menu::new(kind, &self.columns, current));
    }

    /// Applies the selected item. The column menu stays open so that several columns can be
    /// toggled.
    fn apply_menu_choice(&mut self, menu: Menu) {
        let Some(column) = menu.items.get(menu.selected).copied() else {
            return self.overlay = Overlay::None;
        };
        match menu.kind {
            MenuKind::Columns => {
                self.columns.toggle(column);
                self.overlay = Overlay::Menu(menu);
            }
            MenuKind::Sort => {
                self.overlay = Overlay::None;
                self.sort_by(column);
            }
            MenuKind::Colour => {
                self.colour = column;
                self.overlay = Overlay::None;
            }
        }
    }

    fn sort_by(&mut self, column: ColumnIndex) {
        self.list.sort_by(column);
        self.rebuild_lines();
    }

    fn key_in_help(&mut self, scroll: usize, key: KeyEvent) {
        let max_scroll = draw::help_overflow(self);
        self.overlay = match key.code {
            KeyCode::Up | KeyCode::Char('k') | KeyCode::PageUp => {
                Overlay::Help(scroll.saturating_sub(1))
            }
            KeyCode::Down | KeyCode::Char('j') | KeyCode::PageDown => {
                Overlay::Help((scroll + 1).min(max_scroll))
            }
            _ => Overlay::None,
        };
    }

    /// Opens the history of the open node, the selected node or the local node.
    fn open_charts(&mut self) {
        let Some(table) = &self.table else { return };
        let node = match (self.page.node(), &self.list.cursor) {
            (Some(id), _) | (None, &Some(Selection::Node(id))) => table.find(id),
            _ => table.nodes.iter().find(|node| node.view.this),
        };
        if let Some(node) = node {
            let charts = Charts::new(node.view.name.clone(), table.nodes.len());
            self.emit(Effect::PollCharts(Some(charts.request.clone())));
            self.overlay = Overlay::Charts(Box::new(charts));
        }
    }

    fn key_in_charts(&mut self, mut charts: Box<Charts>, key: KeyEvent) {
        match key.code {
            KeyCode::Esc | KeyCode::Char('H') => return self.emit(Effect::PollCharts(None)),
            KeyCode::Char('q') => self.emit(Effect::Quit),
            code => {
                let scroll_max = draw::ChartGrid::new(&charts, self.size).overflow;
                if charts.handle_key(code, scroll_max) {
                    self.emit(Effect::PollCharts(Some(charts.request.clone())));
                }
            }
        }
        self.overlay = Overlay::Charts(charts);
    }

    fn key_in_targets(&mut self, mut targets: Box<Targets>, key: KeyEvent) {
        match key.code {
            KeyCode::Char('T') => return self.emit(Effect::CloseTargets),
            KeyCode::Esc if targets.open.is_none() => return self.emit(Effect::CloseTargets),
            KeyCode::Char('q') => self.emit(Effect::Quit),
            code => {
                if targets.handle_key(code, usize::from(self.size.1 / 2)) {
                    self.emit(Effect::PollTargets(targets.open.clone()));
                }
            }
        }
        self.overlay = Overlay::Targets(targets);
    }

    fn key_on_page(&mut self, key: KeyEvent) {
        let control = key.modifiers.contains(KeyModifiers::CONTROL);
        match key.code {
            KeyCode::Up | KeyCode::Char('k') => self.step(Step::Lines(-1)),
            KeyCode::Down | KeyCode::Char('j') => self.step(Step::Lines(1)),
            KeyCode::PageUp => self.step(Step::Pages(-1)),
            KeyCode::PageDown => self.step(Step::Pages(1)),
            KeyCode::Char('b' | 'u') if control => self.step(Step::Pages(-1)),
            KeyCode::Char('f' | 'd') if control => self.step(Step::Pages(1)),
            KeyCode::Home => self.step(Step::First),
            KeyCode::End | KeyCode::Char('G') => self.step(Step::Last),
            KeyCode::Left | KeyCode::Char('h') => self.step_horizontally(-1),
            KeyCode::Right | KeyCode::Char('l') => self.step_horizontally(1),
            KeyCode::Enter => self.enter(),
            KeyCode::Esc | KeyCode::Backspace => self.go_back(),
            KeyCode::Char('q') => self.emit(Effect::Quit),
            KeyCode::Char('?') | KeyCode::F(1) => self.overlay = Overlay::Help(0),
            KeyCode::Char('t') => self.palette.theme = self.palette.theme.next(),
            KeyCode::Char(' ') => self.toggle_pause(),
            KeyCode::Char('+' | '=') => self.step_refresh_interval(-1),
            KeyCode::Char('-') => self.step_refresh_interval(1),
            KeyCode::Char('a') => self.open_dialog(|app| {
                let node = app.current_node().map(|node| node.view.name.as_str());
                Dialog::silence(&app.problems.list, node)
            }),
            KeyCode::Char('d') => {
                self.open_dialog(|app| Some(Dialog::drain(&app.current_node()?.view)));
            }
            KeyCode::Char('w') => self.open_dialog(|app| Dialog::waiting_jobs(&app.waiting_jobs)),
            KeyCode::Char('H') => self.open_charts(),
            KeyCode::Char('T') => {
                self.emit(Effect::PollTargets(None));
                self.overlay = Overlay::Targets(Box::default());
            }
            KeyCode::Char('m') => self.toggle_map(),
            KeyCode::Char('p') if matches!(self.page, Page::Node(..)) => self.enter(),
            code if self.page.node().is_some() => self.key_in_processes(code),
            KeyCode::Char('s') => self.open_menu(MenuKind::Sort),
            KeyCode::Char('c') if self.page == Page::Map => self.open_menu(MenuKind::Colour),
            KeyCode::Char('c') => self.open_menu(MenuKind::Columns),
            KeyCode::Char('S') => {
                self.list.reversed = !self.list.reversed;
                self.rebuild_lines();
            }
            KeyCode::Char('<' | ',') => self.sort_by_adjacent(-1),
            KeyCode::Char('>' | '.') => self.sort_by_adjacent(1),
            KeyCode::Char('/') => {
                let text = self
                    .list
                    .filter
                    .as_ref()
                    .map_or("", |f| &f.text)
                    .to_string();
                self.overlay = Overlay::Prompt(Prompt::new(&text));
                self.scroll_to_cursor();
            }
            KeyCode::Char('g') => {
                self.list.cycle_grouping(self.table.as_ref());
                self.rebuild_lines();
            }
            _ => {}
        }
    }

    fn key_in_processes(&mut self, code: KeyCode) {
        let Page::Processes(id) = self.page else {
            return;
        };
        match code {
            KeyCode::Char('S') => self.move_processes(id, Move::Reverse),
            KeyCode::Char('<' | ',') => self.move_processes(id, Move::Sort(-1)),
            KeyCode::Char('>' | '.' | 's') => self.move_processes(id, Move::Sort(1)),
            _ => {}
        }
    }

    fn toggle_pause(&mut self) {
        self.connection.toggle_pause();
        self.emit(Effect::Pause(self.connection.is_paused()));
    }

    fn step_refresh_interval(&mut self, delta: isize) {
        self.connection.step_interval(delta);
        self.emit(Effect::SetInterval(self.refresh_interval()));
    }

    fn toggle_map(&mut self) {
        self.open_page(if self.page == Page::Map {
            Page::List
        } else {
            Page::Map
        });
        self.list.top = 0;
        self.scroll_to_cursor();
    }

    /// Sorts by the column to the left or right of the current sort column.
    fn sort_by_adjacent(&mut self, delta: isize) {
        let visible: Vec<_> = self.columns.shown().collect();
        let index = visible.iter().position(|c| *c == self.list.sort);
        let next = index.map_or(0, |index| {
            index
                .saturating_add_signed(delta)
                .min(visible.len().saturating_sub(1))
        });
        if let Some(column) = visible.get(next) {
            self.list.sort = *column;
            self.list.reversed = false;
            self.rebuild_lines();
        }
    }

    fn step(&mut self, step: Step) {
        let rows = draw::areas(self).body.height as usize;
        let page = rows.saturating_sub(1).max(1) as isize;

        if let Page::Node(_, scroll) | Page::Process(_, scroll) = &self.page {
            let max_scroll = draw::node_overflow(self);
            let target = match step {
                Step::Lines(n) => scroll.saturating_add_signed(n),
                Step::Pages(n) => scroll.saturating_add_signed(n * page),
                Step::First => 0,
                Step::Last => max_scroll,
            };
            if let Page::Node(_, scroll) | Page::Process(_, scroll) = &mut self.page {
                *scroll = target.min(max_scroll);
            }
            return;
        }

        if let Page::Processes(id) = self.page {
            let page = draw::process_rows(self).saturating_sub(1).max(1) as isize;
            return self.move_processes(
                id,
                match step {
                    Step::Lines(n) => Move::Rows(n),
                    Step::Pages(n) => Move::Rows(n * page),
                    Step::First => Move::First,
                    Step::Last => Move::Last,
                },
            );
        }

        if self.page == Page::Map {
            match step {
                Step::Lines(n) => return self.move_map_rows(n),
                Step::Pages(n) => return self.move_map_rows(n * page),
                Step::First => return self.move_map_cells(isize::MIN),
                Step::Last => {
                    // Without a selection, the first move only selects the first cell.
                    self.move_map_cells(0);
                    return self.move_map_cells(isize::MAX);
                }
            }
        }

        let last = self.list.lines().len().saturating_sub(1);
        // Without a selection, start from the first visible line.
        let target = match (self.cursor_line(), step) {
            (_, Step::First) => 0,
            (_, Step::Last) => last,
            (None, Step::Lines(_)) => self.list.top,
            (None, Step::Pages(n)) => self.list.top.saturating_add_signed(n * page),
            (Some(index), Step::Lines(n)) => index.saturating_add_signed(n),
            (Some(index), Step::Pages(n)) => index.saturating_add_signed(n * page),
        };
        self.list.cursor = self.selection_at(target.min(last));
        self.scroll_to_cursor();
    }

    fn step_horizontally(&mut self, delta: isize) {
        match self.page {
            Page::Map => self.move_map_cells(delta),
            Page::Node(id, _) => {
                let Some(table) = &self.table else { return };
                let shown: Vec<_> = self.list.nodes(table).map(|node| node.id).collect();
                let index = shown.iter().position(|n| *n == id);
                let next = index
                    .map_or(0, |index| index.saturating_add_signed(delta))
                    .min(shown.len().saturating_sub(1));
                if let Some(next) = shown.get(next) {
                    self.open_page(Page::Node(*next, 0));
                    self.list.cursor = Some(Selection::Node(*next));
                }
            }
            Page::Process(id, _) => self.move_processes(id, Move::Rows(delta)),
            Page::Processes(id) => self.move_processes(id, Move::Sort(delta)),
            Page::List => {
                if let Some(Selection::Group(name)) = &self.list.cursor {
                    self.list.set_collapsed(name.clone(), delta < 0);
                    self.rebuild_lines();
                }
            }
        }
    }

    fn enter(&mut self) {
        match self.page {
            Page::Node(id, _) => {
                self.open_page(Page::Processes(id));
                return self.scroll_to_process();
            }
            Page::Processes(id) => return self.open_process(id),
            Page::Process(..) => return,
            Page::List | Page::Map => {}
        }

        // Without a visible selection, the first line is meant.
        if self.cursor_line().is_none() {
            self.step(Step::Lines(0));
        }
        match self.cursor_line().and(self.list.cursor.clone()) {
            None => {}
            Some(Selection::Node(id)) => {
                self.return_page = self.page;
                self.open_page(Page::Node(id, 0));
            }
            Some(Selection::Group(name)) => {
                let collapsed = !self.list.is_collapsed(&name);
                self.list.set_collapsed(name, collapsed);
                self.rebuild_lines();
            }
        }
    }

    fn go_back(&mut self) {
        if let Some(id) = self.page.node() {
            self.open_page(match self.page {
                Page::Process(..) => Page::Processes(id),
                Page::Processes(_) => Page::Node(id, 0),
                _ => self.return_page,
            });
            self.scroll_to_process();
        } else if self.list.filter.take().is_none() {
            self.list.cursor = None;
        }
        self.rebuild_lines();
    }

    pub(super) fn handle_mouse(&mut self, mouse: MouseEvent) -> bool {
        let position = Position {
            x: mouse.column,
            y: mouse.row,
        };
        match mouse.kind {
            MouseEventKind::ScrollUp => self.wheel(-1),
            MouseEventKind::ScrollDown => self.wheel(1),
            MouseEventKind::Down(MouseButton::Left) => self.click(position),
            _ => return false,
        }
        true
    }

    fn wheel(&mut self, direction: isize) {
        let key = if direction < 0 {
            KeyCode::Up
        } else {
            KeyCode::Down
        };
        match (&self.overlay, self.page) {
            (Overlay::None, Page::List) => {
                // A very short terminal has no body rows.
                let rows = (draw::areas(self).body.height as usize).max(1);
                let target = self
                    .list
                    .top
                    .saturating_add_signed(direction * WHEEL_LINES as isize);
                self.list.top = target.min(self.list.lines().len().saturating_sub(rows));
                // Keep the cursor within the visible lines.
                if let Some(line) = self.cursor_line() {
                    self.list.cursor = self.selection_at(line.clamp(
                        self.list.top,
                        (self.list.top + rows).min(self.list.lines().len()) - 1,
                    ));
                }
            }
            (Overlay::Prompt(_) | Overlay::Dialog(_), _) => {}
            (Overlay::None, Page::Node(..) | Page::Processes(_) | Page::Process(..)) => {
                self.step(Step::Lines(direction * WHEEL_LINES as isize));
            }
            _ => {
                self.handle_key(KeyEvent::new(key, KeyModifiers::NONE));
            }
        }
    }

    fn click(&mut self, position: Position) {
        match std::mem::replace(&mut self.overlay, Overlay::None) {
            Overlay::Help(_) => return,
            screen @ (Overlay::Charts(_) | Overlay::Targets(_) | Overlay::Dialog(_)) => {
                self.overlay = screen;
                return;
            }
            Overlay::Prompt(prompt) => return self.overlay = Overlay::Prompt(prompt),
            Overlay::Menu(mut menu) => {
                let area = menu.area(Rect::new(0, 0, self.size.0, self.size.1));
                let rows = area.height.saturating_sub(2) as usize;
                if area.contains(position)
                    && position.y > area.y
                    && (position.y - area.y) as usize <= rows
                {
                    menu.selected = (menu.top(rows) + (position.y - area.y - 1) as usize)
                        .min(menu.items.len().saturating_sub(1));
                    self.apply_menu_choice(menu);
                }
                return;
            }
            Overlay::None => {}
        }

        let areas = draw::areas(self);
        let selection = match self.page {
            Page::Node(..) | Page::Process(..) => return,
            Page::Processes(id) => return self.click_process(id, position),
            Page::List if position.y == areas.titles.y && areas.titles.height > 0 => {
                if let Some(column) = draw::column_at(self, position.x) {
                    self.sort_by(column);
                }
                return;
            }
            Page::List if areas.body.contains(position) => {
                self.selection_at(self.list.top + (position.y - areas.body.y) as usize)
            }
            Page::Map if areas.body.contains(position) => self.map_selection_at(position),
            _ => return,
        };
        let Some(selection) = selection else { return };

        let is_double_click = self
            .last_click
            .take()
            .is_some_and(|(s, clicked_at)| s == selection && self.now - clicked_at < DOUBLE_CLICK);
        self.list.cursor = Some(selection.clone());
        if is_double_click {
            self.enter();
        } else {
            self.last_click = Some((selection, self.now));
        }
    }

    fn click_process(&mut self, id: Id, position: Position) {
        if position.y == draw::areas(self).titles.y {
            return self.move_processes(id, Move::SortAt(position.x));
        }

        let Some(row) = draw::process_row_at(self, position) else {
            return;
        };
        let pid = self
            .node
            .sorted_processes()
            .get(self.node.top + row)
            .map(|p| p.pid);
        if pid.is_some() && pid == self.node.cursor {
            return self.open_process(id);
        }
        self.node.cursor = pid.or(self.node.cursor);
    }
}
