//! Column definitions and sort order of the node list.

use crate::history::Trace;
use crate::table::{Node, natural_cmp};
use crate::units;
use peermon_api::State;
use std::borrow::Cow;
use std::cmp::Ordering;

/// A column of the node list.
pub(crate) struct Column {
    /// Name on the command line.
    pub(crate) name: &'static str,
    pub(crate) title: &'static str,
    /// Description in the column menu.
    pub(crate) help: &'static str,
    /// Width in cells. For the name column this is the minimum.
    pub(crate) width: u16,
    /// Narrow terminals drop the columns with the lowest priority first.
    pub(crate) priority: u8,
    /// Whether the column is enabled by default.
    pub(crate) default: bool,
    /// The sparkline to draw beside the value if it fits.
    pub(crate) trace: Option<Trace>,
    pub(crate) content: Content,
}

/// Functions that extract and format a column's value.
pub(crate) enum Content {
    Text(for<'a> fn(&'a Node) -> Cow<'a, str>),
    Number(fn(&Node) -> Option<f64>, fn(f64) -> String),
    /// A number, plus a level from 0 to 1 that determines its colour.
    Level(
        fn(&Node) -> Option<f64>,
        fn(f64) -> String,
        fn(&Node) -> Option<f64>,
    ),
    /// An age in seconds, which keeps advancing between updates.
    Clock(fn(&Node) -> Option<f64>),
}
use Content::{Clock, Level, Number, Text};

/// An index into [`COLUMNS`].
pub(crate) type ColumnIndex = usize;

pub(crate) const NAME: ColumnIndex = 0;

macro_rules! column {
    ($name:literal, $title:literal, $width:literal, $priority:literal, $default:literal, $trace:expr, $content:expr, $help:literal) => {
        Column {
            name: $name,
            title: $title,
            help: $help,
            width: $width,
            priority: $priority,
            default: $default,
            trace: $trace,
            content: $content,
        }
    };
}

/// All columns, in display order.
pub(crate) static COLUMNS: &[Column] = &[
    column!(
        "name",
        "NAME",
        8,
        255,
        true,
        None,
        Text(|n| Cow::Borrowed(&n.view.name)),
        "Node name"
    ),
    column!(
        "state",
        "STATE",
        7,
        190,
        true,
        None,
        Text(|n| Cow::Borrowed(n.view.state.name())),
        "Membership state"
    ),
    column!(
        "age",
        "AGE",
        5,
        235,
        true,
        None,
        Clock(|n| n.view.age_seconds),
        "Time since the last update"
    ),
    column!(
        "zone",
        "ZONE",
        8,
        120,
        false,
        None,
        Text(|n| Cow::Borrowed(&n.view.zone)),
        "Zone name"
    ),
    column!(
        "cpu",
        "CPU",
        4,
        250,
        true,
        Some(Trace::Cpu),
        Level(
            |n| n.vital("cpu.busy"),
            units::short_percent,
            |n| n.vital("cpu.busy")
        ),
        "CPU utilisation"
    ),
    column!(
        "mem",
        "MEM",
        4,
        245,
        true,
        Some(Trace::Memory),
        Level(
            |n| Trace::Memory.current(n),
            units::short_percent,
            |n| Trace::Memory.current(n)
        ),
        "Memory in use"
    ),
    column!(
        "avail",
        "AVAIL",
        5,
        210,
        true,
        None,
        Number(|n| n.vital("mem.available"), units::short_bytes),
        "Memory available to new programs"
    ),
    column!(
        "load",
        "LOAD",
        5,
        240,
        true,
        Some(Trace::Load),
        Level(
            |n| n.vital("load.1"),
            units::short_number,
            |n| Trace::Load.current(n)
        ),
        "1-minute load average, coloured by load per thread"
    ),
    column!(
        "cores",
        "CORE",
        4,
        200,
        true,
        None,
        Number(|n| n.number("cpu.threads"), units::short_count),
        "Hardware threads"
    ),
    column!(
        "net",
        "NET",
        5,
        230,
        true,
        Some(Trace::Network),
        Number(Node::traffic, units::short_rate),
        "Bytes received and sent per second"
    ),
    column!(
        "rx",
        "RX",
        5,
        100,
        false,
        None,
        Number(|n| n.vital("net.rx.rate"), units::short_rate),
        "Bytes received per second"
    ),
    column!(
        "tx",
        "TX",
        5,
        99,
        false,
        None,
        Number(|n| n.vital("net.tx.rate"), units::short_rate),
        "Bytes sent per second"
    ),
    column!(
        "press",
        "PRES",
        4,
        215,
        true,
        Some(Trace::Pressure),
        Level(Node::pressure, units::short_percent, Node::pressure),
        "Highest of CPU, memory and I/O pressure (PSI)"
    ),
    column!(
        "disk",
        "DISK",
        4,
        180,
        true,
        Some(Trace::Disk),
        Level(
            |n| n.vital("disk.busy"),
            units::short_percent,
            |n| n.vital("disk.busy")
        ),
        "Utilisation of the busiest disk"
    ),
    column!(
        "iowait",
        "IOW",
        4,
        60,
        false,
        None,
        Level(
            |n| n.vital("cpu.iowait"),
            units::short_percent,
            |n| n.vital("cpu.iowait")
        ),
        "CPU time spent waiting for I/O"
    ),
    column!(
        "gpu",
        "GPU",
        4,
        205,
        true,
        Some(Trace::Gpu),
        Level(
            |n| n.vital("gpu.busy"),
            units::short_percent,
            |n| n.vital("gpu.busy")
        ),
        "Utilisation of the busiest GPU"
    ),
    column!(
        "gpumem",
        "GMEM",
        4,
        170,
        true,
        None,
        Level(
            |n| n.vital("gpu.mem.used"),
            units::short_percent,
            |n| n.vital("gpu.mem.used")
        ),
        "GPU memory in use"
    ),
    column!(
        "temp",
        "TEMP",
        4,
        90,
        false,
        None,
        Level(
            |n| n.vital("temperature.max"),
            |t| format!("{t:.0}°"),
            |n| Some((n.vital("temperature.max")? - 30.0) / 65.0)
        ),
        "Highest sensor temperature, in degrees Celsius"
    ),
    column!(
        "run",
        "RUN",
        4,
        80,
        false,
        None,
        Number(|n| n.vital("procs.running"), units::short_count),
        "Runnable processes"
    ),
    column!(
        "users",
        "USR",
        3,
        85,
        false,
        None,
        Number(|n| n.vital("users.logged_in"), units::short_count),
        "Users logged in"
    ),
    column!(
        "swap",
        "SWAP",
        5,
        70,
        false,
        None,
        Number(|n| n.vital("swap.used"), units::short_bytes),
        "Swap space in use"
    ),
    column!(
        "health",
        "HLTH",
        4,
        195,
        true,
        None,
        Level(
            |n| n.vital("health"),
            units::short_percent,
            |n| Some(1.0 - n.vital("health")?)
        ),
        "Health score from the node's self-probes"
    ),
    column!(
        "since",
        "SINCE",
        5,
        75,
        false,
        None,
        Clock(|n| Some(n.view.state_seconds)),
        "Time in the current state"
    ),
    column!(
        "version",
        "VERSION",
        8,
        50,
        false,
        None,
        Text(|n| Cow::Borrowed(n.text("peermon.version").unwrap_or(""))),
        "Daemon version"
    ),
    column!(
        "address",
        "ADDRESS",
        21,
        55,
        false,
        None,
        Text(|n| Cow::Borrowed(n.view.addresses.first().map_or("", |a| a))),
        "Gossip address"
    ),
    column!(
        "source",
        "SOURCE",
        14,
        110,
        true,
        None,
        Text(|n| Cow::Borrowed(n.text("source").unwrap_or(""))),
        "Data source, if the values are not measured by the node"
    ),
    column!(
        "id",
        "ID",
        8,
        40,
        false,
        None,
        Text(|n| Cow::Borrowed(n.view.id.get(..8).unwrap_or(&n.view.id))),
        "Node ID"
    ),
];

impl Column {
    /// Returns whether the column is right-aligned, as all numeric columns are.
    pub(crate) fn is_right_aligned(&self) -> bool {
        !matches!(self.content, Text(_))
    }

    /// Returns the default sort direction: descending for numbers, ascending for text.
    pub(crate) fn sorts_descending(&self) -> bool {
        !matches!(self.content, Text(_))
    }

    /// Returns the numeric sort key of a node.
    pub(crate) fn value(&self, n: &Node) -> Option<f64> {
        let value = match self.content {
            Text(_) => None,
            Number(value, _) | Level(value, _, _) | Clock(value) => value(n),
        };
        value.filter(|v| v.is_finite())
    }

    /// Returns the value scaled to the range 0 to 1.
    pub(crate) fn level(&self, n: &Node) -> Option<f64> {
        match self.content {
            Level(_, _, level) => level(n),
            _ => self.trace.and_then(|t| t.current(n)),
        }
    }

    /// Formats the value, or returns `None` if it is unknown. Ages are advanced by `table_age`
    /// seconds.
    pub(crate) fn text<'a>(&self, n: &'a Node, table_age: f64) -> Option<Cow<'a, str>> {
        Some(match self.content {
            Text(text) => text(n),
            Number(_, format) | Level(_, format, _) => format(self.value(n)?).into(),
            Clock(_) => units::short_seconds(self.value(n)? + table_age).into(),
        })
    }

    /// Returns whether any node has a value for this column.
    pub(crate) fn has_data(&self, nodes: &[Node]) -> bool {
        nodes.iter().any(|n| match self.content {
            Text(text) => !text(n).is_empty(),
            _ => self.value(n).is_some(),
        })
    }
}

/// Looks up a column by name.
pub(crate) fn find(name: &str) -> Option<ColumnIndex> {
    COLUMNS.iter().position(|c| c.name == name)
}

/// Sorts the node indices in `order` by a column.
///
/// Missing numbers come last in either direction. Ties are broken by index, which is name order.
pub(crate) fn sort(order: &mut [usize], nodes: &[Node], by: ColumnIndex, reversed: bool) {
    let column = &COLUMNS[by];
    let descending = column.sorts_descending() != reversed;
    let directed = |o: Ordering| if descending { o.reverse() } else { o };

    if by == NAME {
        return order.sort_by(|a, b| directed(a.cmp(b)));
    }
    if column.name == "state" {
        return order.sort_by(|a, b| {
            directed(severity(&nodes[*a]).cmp(&severity(&nodes[*b])).reverse()).then(a.cmp(b))
        });
    }
    if let Text(text) = column.content {
        return order.sort_by(|a, b| {
            directed(natural_cmp(&text(&nodes[*a]), &text(&nodes[*b]))).then(a.cmp(b))
        });
    }

    let values: Vec<Option<f64>> = nodes.iter().map(|n| column.value(n)).collect();
    order.sort_by(|a, b| match (values[*a], values[*b]) {
        (Some(x), Some(y)) => directed(x.total_cmp(&y)).then(a.cmp(b)),
        (x, y) => y.is_some().cmp(&x.is_some()).then(a.cmp(b)),
    });
}

/// Ranks a node's state. Higher values need attention more urgently.
fn severity(n: &Node) -> u8 {
    match n.view.state {
        State::Left => 0,
        State::Alive => 1,
        State::Stale => 2,
        State::Suspect => 3,
        State::Down => 4,
    }
}
