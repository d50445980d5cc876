//! The terminal UI behind `peermon top`: a live view of the cluster.
//!
//! [`App`] is a sans-IO state machine. It consumes [`Input`]s (keys, mouse events, daemon responses
//! and time), emits [`Effect`]s and draws into a buffer, so tests can press keys and compare
//! screens. [`run`] connects it to a terminal and polls the daemon on a background thread, which
//! keeps the UI responsive if the daemon hangs. [`render_text`] and [`report`] query the daemon
//! once, for non-interactive output.
//!
//! ```
//! use peermon_model::Instant;
//! use peermon_tui::{App, ClusterState, Input, Options};
//! use ratatui::{buffer::Buffer, layout::Rect};
//!
//! let start = Instant::from_nanos(0);
//! let mut app = App::new(&Options::default(), (60, 8), start).expect("valid options");
//! app.handle(Input::Table(Box::new(ClusterState::default().into())), start);
//!
//! let mut screen = Buffer::empty(Rect::new(0, 0, 60, 8));
//! app.draw(&mut screen);
//! assert!((0..60).any(|x| screen[(x, 2)].symbol() == "N"), "NAME column is missing");
//! ```

mod action;
mod app;
mod charts;
mod column;
mod connection;
mod draw;
mod filter;
mod history;
mod list;
mod map;
mod menu;
mod node_poller;
mod once;
pub mod plot;
mod poller;
mod prepared;
mod problems;
mod processes;
mod prompt;
mod table;
mod targets;
mod terminal;
mod text;
mod theme;
mod trace;
mod units;
mod update;
mod waiting_jobs;

pub use action::{Action, ActionHandler};
pub use app::{App, Effect, Input, Options, RetiredTable};
pub use charts::{ChartData, ChartRequest};
pub use connection::REFRESH_INTERVALS;
pub use history::{Backfill, HistorySeries, METRICS, RawHistory};
pub use once::{Report, ReportError, ReportTotals, columns, render_text, report};
pub use poller::ProcessInspector;
pub use prepared::PreparedTable;
pub use processes::{NodeStats, ProcessDetails};
pub use table::{ClusterState, Scales};
pub use targets::TargetData;
pub use terminal::run;
pub use theme::{ColourDepth, Theme};
pub use waiting_jobs::WaitingList;
