//! The state of the UI. [`crate::update`] changes it, and [`crate::draw`] renders it.

use crate::action::{Action, Dialog};
use crate::charts::{ChartData, ChartRequest, Charts};
use crate::column::{self, ColumnIndex, Columns, NAME};
use crate::connection::{Connection, Outage};
use crate::history::{Backfill, History};
use crate::list::{NodeList, Selection};
use crate::menu::Menu;
use crate::prepared::PreparedTable;
use crate::problems::Problems;
use crate::processes::{NodeState, NodeStats, ProcessDetails};
use crate::prompt::Prompt;
use crate::table::{Id, Table};
use crate::targets::{TargetData, Targets};
use crate::theme::{ColourDepth, Palette, Theme};
use crate::waiting_jobs::WaitingList;
use peermon_model::Instant;
use ratatui::crossterm::event::{KeyEvent, MouseEvent};
use std::collections::VecDeque;
use std::time::Duration;

/// Initial settings of the UI.
#[derive(Clone, Debug)]
pub struct Options {
    /// Description of the daemon's endpoint, for status messages.
    pub endpoint: String,
    /// Colour theme.
    pub theme: Theme,
    /// Colour depth of the terminal.
    pub depth: ColourDepth,
    /// Refresh interval in seconds, rounded up to one of [`crate::REFRESH_INTERVALS`].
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
    /// The daemon returned the problems.
    Problems(peermon_api::problems::ProblemList),
    /// The waiting jobs have changed.
    WaitingJobs(WaitingList),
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
    /// Result of [`Effect::Perform`].
    Performed(Result<String, peermon_api::Error>),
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
    /// Make a change that the user has confirmed.
    Perform(Action),
    /// Stop polling for targets.
    CloseTargets,
    /// Read the details of a local process, given its PID and its age in seconds. The age, if
    /// known, guards against PID reuse.
    InspectProcess(u32, Option<u64>),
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
    Dialog(Box<Dialog>),
    /// The key reference, with the scroll offset.
    Help(usize),
    /// The history screen.
    Charts(Box<Charts>),
    /// The targets screen.
    Targets(Box<Targets>),
}

/// The complete state of the UI.
#[derive(Debug)]
pub struct App {
    pub(crate) palette: Palette,
    pub(crate) now: Instant,
    pub(crate) size: (u16, u16),
    pub(crate) connection: Connection,
    pub(crate) table: Option<Table>,
    pub(crate) problems: Problems,
    pub(crate) waiting_jobs: WaitingList,
    pub(crate) history: History,
    pub(crate) columns: Columns,
    pub(crate) list: NodeList,
    /// The column that colours the heat map.
    pub(crate) colour: ColumnIndex,
    pub(crate) page: Page,
    /// The page that Esc returns to from a node page.
    pub(crate) return_page: Page,
    pub(crate) overlay: Overlay,
    /// Processes, health and devices of the open node.
    pub(crate) node: NodeState,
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
        let (sort, reversed) = match options.sort.as_deref() {
            None => (NAME, false),
            Some(s) => (
                column::require(s.strip_prefix('-').unwrap_or(s))?,
                s.starts_with('-'),
            ),
        };
        let columns = Columns::new(&options.columns)?;

        let map = options
            .map
            .as_deref()
            .map(|name| match column::require(name)? {
                index if column::has_level(index) => Ok(index),
                _ => Err(format!(
                    "column {name:?} cannot colour the heat map; try cpu, mem or net"
                )),
            });
        let map = map.transpose()?;

        Ok(App {
            palette: Palette {
                theme: options.theme,
                depth: options.depth,
            },
            now,
            size,
            connection: Connection::new(options.endpoint.clone(), options.refresh, now),
            table: None,
            history: History::default(),
            columns,
            list: NodeList::new(sort, reversed, options.group.as_deref()),
            colour: map.or_else(|| column::find("cpu")).unwrap_or(NAME),
            page: if map.is_some() { Page::Map } else { Page::List },
            return_page: Page::List,
            overlay: Overlay::None,
            node: NodeState::new(),
            last_click: None,
            non_interactive: false,
            problems: Problems::default(),
            waiting_jobs: WaitingList::default(),
            effects: VecDeque::new(),
            retired: None,
        })
    }

    /// Returns the next pending effect.
    pub fn poll_effect(&mut self) -> Option<Effect> {
        self.effects.pop_front()
    }

    pub(crate) fn emit(&mut self, effect: Effect) {
        self.effects.push_back(effect);
    }

    /// Returns the current polling interval.
    pub fn refresh_interval(&self) -> Duration {
        self.connection.interval()
    }

    /// Takes the table that the last update replaced.
    ///
    /// Dropping a table of thousands of nodes is slow, so callers should do it off the UI thread.
    pub fn take_retired(&mut self) -> Option<RetiredTable> {
        self.retired.take()
    }

    /// Hands a table that is no longer needed to [`App::take_retired`].
    pub(crate) fn retire(&mut self, table: Option<Table>) {
        self.retired = table.map(RetiredTable);
    }

    /// Returns whether the user has paused the updates of a table.
    pub(crate) fn is_frozen(&self) -> bool {
        self.connection.is_paused() && self.table.is_some()
    }

    /// Returns `None` if the daemon is responding, or is not being polled.
    pub(crate) fn outage(&self) -> Option<Outage<'_>> {
        self.connection
            .outage(self.now)
            .filter(|_| !self.is_frozen())
    }

    pub(crate) fn selection_at(&self, line: usize) -> Option<Selection> {
        self.list.selection_at(self.table.as_ref()?, line)
    }

    /// Returns the index of the selected line.
    pub(crate) fn cursor_line(&self) -> Option<usize> {
        self.list.cursor_line(self.table.as_ref()?)
    }

    /// Returns the seconds since the table was received.
    pub(crate) fn table_age(&self) -> f64 {
        self.table
            .as_ref()
            .map_or(0.0, |t| (self.now - t.received_at).as_secs_f64())
    }
}
