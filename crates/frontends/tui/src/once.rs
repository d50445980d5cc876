//! One-shot output of the node list, as text or as a serialisable report.

use crate::app::{App, Input, Options, Page};
use crate::column::COLUMNS;
use crate::draw;
use crate::poller;
use crate::problems::{self, Problems};
use crate::table::{ClusterState, Totals};
use crate::text::width;
use crate::theme::Theme;
use crate::waiting_jobs::WaitingList;
use peermon_api::problems::ProblemList;
use peermon_api::{Connection, NodeView, ZoneView};
use peermon_expr::Error as ExpressionError;
use peermon_model::Instant;
use ratatui::buffer::Buffer;
use ratatui::layout::Rect;
use serde::Serialize;

/// Rows rendered per pass, which bounds the buffer size.
const CHUNK_ROWS: u16 = 200;

/// An error from [`render_text`] or [`report`].
#[derive(Debug)]
pub enum ReportError {
    /// The request to the daemon failed.
    Daemon(peermon_api::Error),
    /// An option is invalid.
    Option(String),
    /// The filter expression is invalid.
    Filter(ExpressionError),
}

/// A machine-readable snapshot of the cluster.
#[derive(Serialize, Debug)]
pub struct Report {
    /// Totals in base units. Resources are summed over the nodes that are up.
    pub totals: ReportTotals,
    /// IDs of the best nodes for a new job, best first.
    pub best: Vec<String>,
    /// The nodes that match the filter, in the requested order.
    pub nodes: Vec<NodeView>,
    /// All zones.
    pub zones: Vec<ZoneView>,
}

/// Cluster-wide totals.
#[derive(Serialize, Debug)]
pub struct ReportTotals {
    /// Nodes that are up.
    pub up: usize,
    /// Nodes suspected of having failed.
    pub suspect: usize,
    /// Nodes in unreachable zones.
    pub stale: usize,
    /// Nodes declared down.
    pub down: usize,
    /// Nodes that were shut down, or whose daemon was stopped.
    pub stopped: usize,
    /// Ephemeral nodes that are off.
    pub off: usize,
    /// Hardware threads.
    pub threads: f64,
    /// CPU utilisation, from 0 to 1.
    pub cpu_busy: f64,
    /// Total memory in bytes.
    pub mem_total: f64,
    /// Used memory in bytes.
    pub mem_used: f64,
    /// Sum of the 1-minute load averages.
    pub load: f64,
    /// Bytes received per second.
    pub net_rx: f64,
    /// Bytes sent per second.
    pub net_tx: f64,
    /// Number of GPUs.
    pub gpus: f64,
}

/// Queries the daemon and renders the node list as plain text, `columns` cells wide. Blocks until
/// the daemon responds.
///
/// # Errors
///
/// See [`ReportError`].
pub fn render_text(
    service: &dyn Connection,
    options: &Options,
    columns: u16,
) -> Result<String, ReportError> {
    let cluster = poller::fetch_cluster(service).map_err(ReportError::Daemon)?;
    let mut app = build_app(
        cluster,
        problems::fetch(service),
        crate::waiting_jobs::fetch(service),
        &Options {
            theme: Theme::Plain,
            ..options.clone()
        },
        columns,
    )?;

    let mut text = String::new();
    let body = draw::areas(&app).body;
    loop {
        let mut buffer = Buffer::empty(Rect::new(0, 0, app.size.0, app.size.1));
        app.draw(&mut buffer);

        // Only the first chunk includes the header.
        let from = if app.list.top == 0 { 0 } else { body.y };
        let to = if app.list.lines().is_empty() {
            body.bottom()
        } else {
            body.y + (app.list.lines().len() - app.list.top).min(CHUNK_ROWS.into()) as u16
        };
        (from..to).for_each(|y| append_row(&buffer, y, &mut text));

        app.list.top += usize::from(body.height);
        if app.list.top >= app.list.lines().len() {
            text.truncate(text.trim_end().len());
            text.push('\n');
            return Ok(text);
        }
    }
}

/// Queries the daemon and returns the filtered, sorted nodes with cluster totals. Blocks until the
/// daemon responds.
///
/// # Errors
///
/// See [`ReportError`].
pub fn report(service: &dyn Connection, options: &Options) -> Result<Report, ReportError> {
    let cluster = poller::fetch_cluster(service).map_err(ReportError::Daemon)?;
    let best = cluster.best.iter().map(|node| node.id.clone()).collect();
    let zones = cluster.zones.clone();
    let app = build_app(
        cluster,
        ProblemList::default(),
        WaitingList::default(),
        options,
        80,
    )?;
    let Some(table) = &app.table else {
        return Err(ReportError::Option(
            "internal error: the cluster table is missing".into(),
        ));
    };

    let t: &Totals = &table.totals;
    let shown = app.list.nodes(table);
    Ok(Report {
        totals: ReportTotals {
            up: t.up,
            suspect: t.suspect,
            stale: t.stale,
            down: t.down,
            stopped: t.left,
            off: t.off,
            threads: t.threads,
            cpu_busy: t.cpu(),
            mem_total: t.mem_total,
            mem_used: t.mem_used,
            load: t.load,
            net_rx: t.rx,
            net_tx: t.tx,
            gpus: t.gpus,
        },
        best,
        nodes: shown.map(|n| n.view.clone()).collect(),
        zones,
    })
}

fn build_app(
    cluster: ClusterState,
    problems: ProblemList,
    waiting_jobs: WaitingList,
    options: &Options,
    columns: u16,
) -> Result<App, ReportError> {
    let now = Instant::from_nanos(0);
    let mut app = App::new(options, (columns, CHUNK_ROWS), now).map_err(ReportError::Option)?;
    app.non_interactive = true;
    app.page = Page::List;
    app.problems = Problems::new(problems);
    app.waiting_jobs = waiting_jobs;
    app.handle(Input::Table(Box::new(cluster.into())), now);
    app.set_filter(options.filter.as_deref().unwrap_or(""))
        .map_err(ReportError::Filter)?;

    let header_height = draw::areas(&app).body.y;
    app.size = (columns, CHUNK_ROWS + header_height);
    Ok(app)
}

/// Appends row `y` of `buffer` to `text`, without trailing spaces.
fn append_row(buffer: &Buffer, y: u16, text: &mut String) {
    let from = text.len();
    let mut x = 0;
    while x < buffer.area.width {
        let symbol = buffer[(x, y)].symbol();
        text.push_str(symbol);
        // A wide character covers the next cell.
        x += (width(symbol) as u16).max(1);
    }
    text.truncate(from + text[from..].trim_end().len());
    text.push('\n');
}

/// Returns the name and description of every column.
pub fn columns() -> impl Iterator<Item = (&'static str, &'static str)> {
    COLUMNS.iter().map(|c| (c.name, c.help))
}
