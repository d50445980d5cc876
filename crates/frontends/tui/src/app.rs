//! The UI state machine. It performs no I/O.

use crate::charts::{ChartData, ChartRequest, Charts};
use crate::column::{self, COLUMNS, ColumnIndex, NAME};
use crate::filter::Filter;
use crate::history::{Backfill, History};
use crate::menu::Menu;
use crate::processes::{NodeState, NodeStats, ProcessDetails};
use crate::prompt::Prompt;
use crate::table::{Id, PreparedTable, Table, Totals, natural_cmp};
use crate::targets::{TargetData, Targets};
use crate::theme::{ColourDepth, Palette, Theme};
use peermon_expr::Error;
use peermon_model::Instant;
use ratatui::crossterm::event::{KeyEvent, MouseEvent};
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::time::Duration;

/// The refresh intervals that `+` and `-` step through, in seconds. Polling faster than the
/// shortest would return no new values.
pub const REFRESH_INTERVALS: [f64; 8] = [0.5, 1.0, 2.0, 5.0, 10.0, 20.0, 30.0, 60.0];
/// Time after which a pending request is reported as unanswered. A healthy daemon responds within
/// milliseconds.
pub(crate) const UNRESPONSIVE_AFTER: Duration = Duration::from_secs(3);
/// Maximum width of the name column.
const NAME_WIDTH_MAX: usize = 32;

/// Initial settings of the UI.
#[derive(Clone, Debug)]
pub struct Options {
    /// Description of the daemon's endpoint, for status messages.
    pub endpoint: String,
    /// Colour theme.
    pub theme: Theme,
    /// Colour depth of the terminal.
    pub depth: ColourDepth,
    /// Refresh interval in seconds, rounded up to one of [`REFRESH_INTERVALS`].
    pub refresh: f64,
    /// The column to sort by. A leading `-` reverses the order.
    pub sort: Option<String>,
    /// Node filter; see [`App::set_filter`].
    pub filter: Option<String>,
    /// Grouping key: `zone` or the name of a label.
    pub group: Option<String>,
    /// If set, the UI opens on the heat map, coloured by this column.
    pub map: Option<String>,
    /// Columns to show. Empty selects the defaults.
    pub columns: Vec<String>,
}

impl Default for Options {
    fn default() -> Self {
        Options {
            endpoint: String::new(),
            theme: Theme::Dark,
            depth: ColourDepth::Mono,
            refresh: 1.0,
            sort: None,
            filter: None,
            group: None,
            map: None,
            columns: Vec::new(),
        }
    }
}

/// An event for [`App::handle`].
#[derive(Debug)]
pub enum Input {
    /// A key press.
    Key(KeyEvent),
    /// A mouse event.
    Mouse(MouseEvent),
    /// The terminal was resized to (columns, rows).
    Resize(u16, u16),
    /// A request was sent to the daemon.
    RequestSent,
    /// The daemon returned the cluster table.
    Table(Box<PreparedTable>),
    /// The daemon returned the firing alerts.
    Alerts(Vec<peermon_api::Alert>),
    /// The daemon returned history for the sparklines.
    Backfill(Box<Backfill>),
    /// The daemon returned details of a node.
    Node(Box<NodeStats>),
    /// Result of [`Effect::InspectProcess`] for a PID.
    Process(u32, Box<ProcessDetails>),
    /// A request failed. Holds the error message and the delay until the retry.
    Failed(String, Duration),
    /// The daemon returned data for the history screen.
    Charts(Box<ChartData>),
    /// The daemon returned data for the targets screen.
    Targets(TargetData),
    /// Time has passed.
    Tick,
}

/// A side effect that the caller of [`App::poll_effect`] must perform.
#[derive(Clone, PartialEq, Debug)]
pub enum Effect {
    /// Exit.
    Quit,
    /// Suspend the process (Ctrl-Z).
    Suspend,
    /// Clear the terminal and redraw everything.
    Redraw,
    /// Change the polling interval.
    SetInterval(Duration),
    /// Pause or resume polling.
    Pause(bool),
    /// Poll for the [`NodeStats`] of the node with this ID only, or stop if `None`.
    PollNode(Option<String>),
    /// Poll for the data of the history screen, or stop if `None`.
    PollCharts(Option<ChartRequest>),
    /// Poll for the ports of one target or, if `None`, for the list of targets.
    PollTargets(Option<String>),
    /// Stop polling for targets.
    CloseTargets,
    /// Read the details of a local process, given its PID and its age in seconds. The age, if
    /// known, guards against PID reuse.
    InspectProcess(u32, Option<u64>),
}

/// The key that nodes are grouped by.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) enum GroupBy {
    None,
    Zone,
    Label(String),
}

/// A line of the list.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Line {
    /// A group heading, as an index into `App::groups`.
    Group(usize),
    /// A node, as an index into `Table::nodes`.
    Node(usize),
}

#[derive(Clone, Debug)]
pub(crate) struct GroupLine {
    pub(crate) name: String,
    pub(crate) totals: Totals,
    pub(crate) collapsed: bool,
}

/// The item under the cursor. Unlike a line number, it survives re-sorting.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) enum Selection {
    Group(String),
    Node(Id),
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Page {
    List,
    Map,
    /// Details of a node, with the scroll offset.
    Node(Id, usize),
    /// The process list of a node.
    Processes(Id),
    /// Details of the selected process, with the scroll offset.
    Process(Id, usize),
}

impl Page {
    /// Returns the node that the page shows, if any.
    pub(crate) fn node(self) -> Option<Id> {
        match self {
            Page::Node(id, _) | Page::Processes(id) | Page::Process(id, _) => Some(id),
            Page::List | Page::Map => None,
        }
    }
}

#[derive(Clone, PartialEq, Debug)]
pub(crate) enum Overlay {
    None,
    Menu(Menu),
    Prompt(Prompt),
    /// The key reference, with the scroll offset.
    Help(usize),
    /// The history screen.
    Charts(Box<Charts>),
    /// The targets screen.
    Targets(Box<Targets>),
}

/// State of the connection to the daemon.
#[derive(Clone, PartialEq, Debug)]
pub(crate) struct Connection {
    /// Time of the last response, or of startup if there was none.
    pub(crate) last_response: Instant,
    /// Start time of the request in flight.
    pub(crate) pending_since: Option<Instant>,
    /// Error message of the last request and the time of the retry.
    pub(crate) failed: Option<(String, Instant)>,
}

/// The complete state of the UI.
#[derive(Debug)]
pub struct App {
    pub(crate) endpoint: String,
    pub(crate) palette: Palette,
    pub(crate) now: Instant,
    pub(crate) size: (u16, u16),
    pub(crate) connection: Connection,
    pub(crate) table: Option<Table>,
    pub(crate) alerts: Vec<peermon_api::Alert>,
    pub(crate) history: History,
    /// Whether each of [`COLUMNS`] is enabled.
    pub(crate) enabled: Vec<bool>,
    /// Whether any node has a value for each of [`COLUMNS`].
    pub(crate) has_data: Vec<bool>,
    /// Width of the longest name seen. It never shrinks, which keeps the layout stable.
    pub(crate) name_width: usize,
    pub(crate) sort: ColumnIndex,
    pub(crate) reversed: bool,
    pub(crate) group: GroupBy,
    pub(crate) collapsed: BTreeSet<String>,
    pub(crate) filter: Option<Filter>,
    /// The column that colours the heat map.
    pub(crate) colour: ColumnIndex,
    pub(crate) lines: Vec<Line>,
    pub(crate) groups: Vec<GroupLine>,
    pub(crate) cursor: Option<Selection>,
    /// Index of the first visible line.
    pub(crate) top: usize,
    pub(crate) page: Page,
    /// The page that Esc returns to from a node page.
    pub(crate) return_page: Page,
    pub(crate) overlay: Overlay,
    /// Processes, health and devices of the open node.
    pub(crate) node: NodeState,
    pub(crate) refresh: usize,
    pub(crate) paused: bool,
    /// Target and time of the last click, to detect double clicks.
    pub(crate) last_click: Option<(Selection, Instant)>,
    /// Set for one-shot output, which has no footer with key hints.
    pub(crate) non_interactive: bool,
    effects: VecDeque<Effect>,
    retired: Option<RetiredTable>,
}

/// A table that has been replaced; see [`App::take_retired`].
#[derive(Debug)]
pub struct RetiredTable(#[expect(dead_code, reason = "held only to be dropped")] Table);

impl App {
    /// Creates the UI for a terminal of `size` (columns, rows).
    ///
    /// # Errors
    ///
    /// Returns a message if `options` names an unknown column, or a heat map column that has no
    /// scale.
    pub fn new(options: &Options, size: (u16, u16), now: Instant) -> Result<App, String> {
        let column = |name: &str| {
            let names = || {
                COLUMNS
                    .iter()
                    .map(|c| c.name)
                    .collect::<Vec<_>>()
                    .join(", ")
            };
            column::find(name)
                .ok_or_else(|| format!("unknown column {name:?}; valid columns: {}", names()))
        };
        let (sort, reversed) = match options.sort.as_deref() {
            None => (NAME, false),
            Some(s) => (
                column(s.strip_prefix('-').unwrap_or(s))?,
                s.starts_with('-'),
            ),
        };

        let mut enabled: Vec<bool> = COLUMNS
            .iter()
            .map(|c| c.default && options.columns.is_empty())
            .collect();
        enabled[NAME] = true;
        for name in &options.columns {
            enabled[column(name)?] = true;
        }

        let map = options.map.as_deref().map(|name| match column(name)? {
            index if has_level(index) => Ok(index),
            _ => Err(format!(
                "column {name:?} cannot colour the heat map; try cpu, mem or net"
            )),
        });
        let map = map.transpose()?;

        Ok(App {
            endpoint: options.endpoint.clone(),
            palette: Palette {
                theme: options.theme,
                depth: options.depth,
            },
            now,
            size,
            connection: Connection {
                last_response: now,
                pending_since: None,
                failed: None,
            },
            table: None,
            history: History::default(),
            enabled,
            has_data: COLUMNS.iter().map(|c| c.default).collect(),
            name_width: 0,
            sort,
            reversed,
            group: match options.group.as_deref() {
                None => GroupBy::None,
                Some("zone") => GroupBy::Zone,
                Some(key) => GroupBy::Label(key.strip_prefix("label.").unwrap_or(key).to_string()),
            },
            collapsed: BTreeSet::new(),
            filter: None,
            colour: map.or_else(|| column::find("cpu")).unwrap_or(NAME),
            lines: Vec::new(),
            groups: Vec::new(),
            cursor: None,
            top: 0,
            page: if map.is_some() { Page::Map } else { Page::List },
            return_page: Page::List,
            overlay: Overlay::None,
            node: NodeState::new(),
            refresh: REFRESH_INTERVALS
                .iter()
                .position(|r| *r >= options.refresh)
                .unwrap_or(REFRESH_INTERVALS.len() - 1),
            paused: false,
            last_click: None,
            non_interactive: false,
            alerts: Vec::new(),
            effects: VecDeque::new(),
            retired: None,
        })
    }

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
                self.connection.pending_since = Some(self.now);
                return false;
            }
            Input::Table(prepared) => self.update_table(*prepared),
            Input::Alerts(alerts) if alerts == self.alerts => return false,
            Input::Alerts(alerts) => {
                self.alerts = alerts;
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
            Input::Node(stats) => self.update_node(*stats),
            Input::Process(pid, details) => self.node.set_details(pid, *details),
            Input::Failed(error, retry) => {
                self.connection.pending_since = None;
                self.connection.failed = Some((error, self.now + retry));
            }
            // Redraw once a second to update the displayed ages.
            Input::Tick => {
                return self.now.as_nanos() / 1_000_000_000 != previous.as_nanos() / 1_000_000_000;
            }
        }
        true
    }

    /// Returns the next pending effect.
    pub fn poll_effect(&mut self) -> Option<Effect> {
        self.effects.pop_front()
    }

    pub(crate) fn emit(&mut self, effect: Effect) {
        self.effects.push_back(effect);
    }

    /// Switches to `page`. Details are polled and kept only for the open node.
    pub(crate) fn open_page(&mut self, page: Page) {
        if page.node() != self.page.node() {
            let node = page.node().and_then(|id| self.table.as_ref()?.find(id));
            self.emit(Effect::PollNode(node.map(|n| n.view.id.clone())));
            self.node.clear();
        }
        self.page = page;
    }

    /// Filters nodes by an expression or a substring of their name. An empty string clears the
    /// filter.
    ///
    /// # Errors
    ///
    /// Returns an error and keeps the current filter if the expression is invalid.
    pub fn set_filter(&mut self, text: &str) -> Result<(), Error> {
        self.filter = Filter::parse(text, self.table.as_ref())?;
        self.rebuild_lines();
        Ok(())
    }

    /// Returns the current polling interval.
    pub fn refresh_interval(&self) -> Duration {
        Duration::from_secs_f64(REFRESH_INTERVALS[self.refresh])
    }

    /// Takes the table that the last update replaced.
    ///
    /// Dropping a table of thousands of nodes is slow, so callers should do it off the UI thread.
    pub fn take_retired(&mut self) -> Option<RetiredTable> {
        self.retired.take()
    }

    fn update_table(&mut self, prepared: PreparedTable) {
        self.connection = Connection {
            last_response: self.now,
            pending_since: None,
            failed: None,
        };
        // Discard a response that was in flight when the user paused, unless it is the first.
        if self.paused && self.table.is_some() {
            self.retired = Some(RetiredTable(prepared.table));
            return;
        }

        let PreparedTable {
            mut table,
            has_data,
            name_width,
        } = prepared;
        table.received_at = self.now;
        self.history.record(&table.nodes, self.now);
        self.has_data = has_data;
        self.name_width = self.name_width.max(name_width.min(NAME_WIDTH_MAX));
        self.retired = self.table.replace(table).map(RetiredTable);
        self.rebuild_lines();
    }

    /// Filters, sorts and groups the nodes into `self.lines`.
    pub(crate) fn rebuild_lines(&mut self) {
        let Some(table) = &self.table else { return };
        let table_age = self.table_age();
        let is_match = |i: &usize| {
            self.filter
                .as_ref()
                .is_none_or(|f| f.matches(&table.nodes[*i], table_age))
        };
        let mut order: Vec<usize> = (0..table.nodes.len()).filter(is_match).collect();
        column::sort(&mut order, &table.nodes, self.sort, self.reversed);

        self.groups.clear();
        if self.group == GroupBy::None {
            self.lines = order.into_iter().map(Line::Node).collect();
        } else {
            let mut members: BTreeMap<String, Vec<usize>> = BTreeMap::new();
            for i in order {
                members.entry(self.group_name(i)).or_default().push(i);
            }

            let mut members: Vec<_> = members.into_iter().collect();
            // Nodes without the label come last.
            members.sort_by(|(a, _), (b, _)| {
                a.is_empty()
                    .cmp(&b.is_empty())
                    .then_with(|| natural_cmp(a, b))
            });

            let mut lines = Vec::new();
            for (name, nodes) in members {
                let totals = Totals::from_nodes(nodes.iter().map(|i| &table.nodes[*i]));
                let collapsed = self.collapsed.contains(&name);
                lines.push(Line::Group(self.groups.len()));
                self.groups.push(GroupLine {
                    name,
                    totals,
                    collapsed,
                });
                if !collapsed {
                    lines.extend(nodes.into_iter().map(Line::Node));
                }
            }
            self.lines = lines;
        }

        self.scroll_to_cursor();
    }

    fn group_name(&self, node: usize) -> String {
        let Some(node) = self.table.as_ref().and_then(|t| t.nodes.get(node)) else {
            return String::new();
        };
        match &self.group {
            GroupBy::None => String::new(),
            GroupBy::Zone => node.view.zone.clone(),
            GroupBy::Label(key) => node.label(key).map(Into::into).unwrap_or_default(),
        }
    }

    /// Switches to the next grouping: by zone, by each label in turn, then none.
    pub(crate) fn cycle_grouping(&mut self) {
        let labels: Vec<&String> = self.table.iter().flat_map(|t| &t.labels).collect();
        let after = |key: Option<&String>| match key {
            None => labels.first().map(|l| (*l).clone()),
            Some(key) => labels.iter().find(|l| **l > key).map(|l| (*l).clone()),
        };

        self.group = match &self.group {
            GroupBy::None => GroupBy::Zone,
            GroupBy::Zone => after(None).map_or(GroupBy::None, GroupBy::Label),
            GroupBy::Label(key) => after(Some(key)).map_or(GroupBy::None, GroupBy::Label),
        };
        self.collapsed.clear();
        self.rebuild_lines();
    }

    /// Returns the seconds since the table was received.
    pub(crate) fn table_age(&self) -> f64 {
        self.table
            .as_ref()
            .map_or(0.0, |t| (self.now - t.received_at).as_secs_f64())
    }

    /// Returns how many seconds the daemon has been unavailable, or `None` if it is responding.
    ///
    /// If a request failed, the second element holds the error and the seconds until the retry.
    pub(crate) fn outage(&self) -> Option<(f64, Option<(&str, f64)>)> {
        // No requests are sent while paused.
        if self.paused && self.table.is_some() {
            return None;
        }

        let since = (self.now - self.connection.last_response).as_secs_f64();
        match (&self.connection.failed, self.connection.pending_since) {
            (Some((error, next)), _) => {
                Some((since, Some((error, next.since(self.now).as_secs_f64()))))
            }
            (None, Some(sent_at)) if self.now - sent_at >= UNRESPONSIVE_AFTER => {
                Some(((self.now - sent_at).as_secs_f64(), None))
            }
            _ => None,
        }
    }

    pub(crate) fn selection_at(&self, line: usize) -> Option<Selection> {
        Some(match *self.lines.get(line)? {
            Line::Group(g) => Selection::Group(self.groups.get(g)?.name.clone()),
            Line::Node(i) => Selection::Node(self.table.as_ref()?.nodes.get(i)?.id),
        })
    }

    /// Returns the index of the selected line.
    pub(crate) fn cursor_line(&self) -> Option<usize> {
        let table = self.table.as_ref()?;
        match self.cursor.as_ref()? {
            Selection::Node(id) => self
                .lines
                .iter()
                .position(|l| matches!(l, Line::Node(i) if table.nodes[*i].id == *id)),
            Selection::Group(name) => self
                .lines
                .iter()
                .position(|l| matches!(l, Line::Group(g) if self.groups[*g].name == *name)),
        }
    }

    /// Scrolls just far enough to make the cursor visible.
    pub(crate) fn scroll_to_cursor(&mut self) {
        if self.page == Page::Map {
            return self.scroll_map_to_cursor();
        }

        let rows = crate::draw::areas(self).body.height as usize;
        if let Some(line) = self.cursor_line() {
            if line < self.top {
                self.top = line;
            } else if line >= self.top + rows {
                self.top = line + 1 - rows.max(1);
            }
        }
        self.top = self.top.min(self.lines.len().saturating_sub(rows));
    }
}

/// Returns whether a column has a scale and can therefore colour the heat map.
pub(crate) fn has_level(index: ColumnIndex) -> bool {
    let c = &COLUMNS[index];
    c.trace.is_some() || matches!(c.content, column::Content::Level(..))
}
