//! Column definitions and sort order of the node list.

use crate::table::Node;
use crate::text::natural_cmp;
use crate::theme::Role;
use crate::trace::Trace;
use crate::units;
use peermon_api::State;
use peermon_api::thresholds::{HEALTH_LOSS, MEMORY_PRESSURE, TEMPERATURE};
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
/// Maximum width of the name column.
const NAME_WIDTH_MAX: usize = 32;

/// All columns, in display order.
pub(crate) static COLUMNS: &[Column] = &[
    Column {
        name: "name",
        title: "NAME",
        help: "Node name",
        width: 8,
        priority: 255,
        default: true,
        trace: None,
        content: Text(|n| Cow::Borrowed(&n.view.name)),
    },
    Column {
        name: "state",
        title: "STATE",
        help: "Membership state",
        width: 7,
        priority: 190,
        default: true,
        trace: None,
        content: Text(|n| match n.view.state {
            peermon_api::State::Alive if n.view.drained.is_some() => "drained".into(),
            state => state.name().into(),
        }),
    },
    Column {
        name: "age",
        title: "AGE",
        help: "Time since the last update",
        width: 5,
        priority: 235,
        default: true,
        trace: None,
        content: Clock(|n| n.view.age_seconds),
    },
    Column {
        name: "zone",
        title: "ZONE",
        help: "Zone name",
        width: 8,
        priority: 120,
        default: false,
        trace: None,
        content: Text(|n| Cow::Borrowed(&n.view.zone)),
    },
    Column {
        name: "cpu",
        title: "CPU",
        help: "CPU utilisation",
        width: 4,
        priority: 250,
        default: true,
        trace: Some(Trace::Cpu),
        content: Level(
            |n| n.vital("cpu.busy"),
            units::short_percent,
            |n| n.vital("cpu.busy"),
        ),
    },
    Column {
        name: "mem",
        title: "MEM",
        help: "Memory in use",
        width: 4,
        priority: 245,
        default: true,
        trace: Some(Trace::Memory),
        content: Level(
            |n| n.level(Trace::Memory),
            units::short_percent,
            |n| n.level(Trace::Memory),
        ),
    },
    Column {
        name: "avail",
        title: "AVAIL",
        help: "Memory available to new programs",
        width: 5,
        priority: 210,
        default: true,
        trace: None,
        content: Number(|n| n.vital("mem.available"), units::short_bytes),
    },
    Column {
        name: "load",
        title: "LOAD",
        help: "1-minute load average, coloured by load per CPU",
        width: 5,
        priority: 240,
        default: true,
        trace: Some(Trace::Load),
        content: Level(
            |n| n.vital("load.1"),
            units::short_number,
            |n| n.level(Trace::Load),
        ),
    },
    Column {
        name: "cpus",
        title: "CPUS",
        help: "Logical CPUs (hardware threads)",
        width: 4,
        priority: 178,
        default: true,
        trace: None,
        content: Number(|n| n.number("cpu.threads"), units::short_count),
    },
    Column {
        name: "net",
        title: "NET",
        help: "Bytes received and sent per second",
        width: 5,
        priority: 230,
        default: true,
        trace: Some(Trace::Network),
        content: Number(Node::traffic, units::short_vital_rate),
    },
    Column {
        name: "rx",
        title: "RX",
        help: "Bytes received per second",
        width: 5,
        priority: 100,
        default: false,
        trace: None,
        content: Number(|n| n.vital("net.rx.rate"), units::short_vital_rate),
    },
    Column {
        name: "tx",
        title: "TX",
        help: "Bytes sent per second",
        width: 5,
        priority: 99,
        default: false,
        trace: None,
        content: Number(|n| n.vital("net.tx.rate"), units::short_vital_rate),
    },
    Column {
        name: "press",
        title: "PRESSURE",
        help: "Highest of CPU, memory and I/O pressure (PSI)",
        width: 8,
        priority: 208,
        default: true,
        trace: Some(Trace::Pressure),
        content: Level(Node::pressure, units::short_percent, Node::pressure),
    },
    Column {
        name: "fs",
        title: "FS",
        help: "Usage of the fullest file system, by space or inodes",
        width: 4,
        priority: 212,
        default: true,
        trace: None,
        content: Level(
            |n| n.vital("fs.used.max"),
            units::short_percent,
            |n| n.vital("fs.used.max"),
        ),
    },
    Column {
        name: "io",
        title: "IO",
        help: "Time the busiest disk spent on I/O",
        width: 4,
        priority: 180,
        default: true,
        trace: Some(Trace::Disk),
        content: Level(
            |n| n.vital("disk.busy"),
            units::short_percent,
            |n| n.vital("disk.busy"),
        ),
    },
    Column {
        name: "iowait",
        title: "IO WAIT",
        help: "CPU time spent waiting for I/O",
        width: 7,
        priority: 60,
        default: false,
        trace: None,
        content: Level(
            |n| n.vital("cpu.iowait"),
            units::short_percent,
            |n| n.vital("cpu.iowait"),
        ),
    },
    Column {
        name: "gpu",
        title: "GPU",
        help: "Utilisation of the busiest GPU",
        width: 4,
        priority: 205,
        default: true,
        trace: Some(Trace::Gpu),
        content: Level(
            |n| n.vital("gpu.busy"),
            units::short_percent,
            |n| n.vital("gpu.busy"),
        ),
    },
    Column {
        name: "gpumem",
        title: "GPU MEM",
        help: "GPU memory in use",
        width: 7,
        priority: 170,
        default: true,
        trace: None,
        content: Level(
            |n| n.vital("gpu.mem.used"),
            units::short_percent,
            |n| n.vital("gpu.mem.used"),
        ),
    },
    Column {
        name: "gpufree",
        title: "FREE GPUS",
        help: "GPUs that are free for a job",
        width: 9,
        priority: 200,
        default: true,
        trace: None,
        content: Number(|n| n.number("gpu.free"), units::short_count),
    },
    Column {
        name: "gpuidle",
        title: "IDLE GPUS",
        help: "GPUs that are held but idle",
        width: 9,
        priority: 165,
        default: true,
        trace: None,
        content: Number(|n| n.number("gpu.held_idle"), units::short_count),
    },
    Column {
        name: "temp",
        title: "TEMP",
        help: "Highest sensor temperature, in degrees Celsius",
        width: 4,
        priority: 90,
        default: false,
        trace: None,
        content: Level(
            |n| n.vital("temperature.max"),
            |t| format!("{t:.0}°"),
            |n| Some((n.vital("temperature.max")? - 30.0) / 65.0),
        ),
    },
    Column {
        name: "run",
        title: "RUNNING",
        help: "Runnable processes",
        width: 7,
        priority: 80,
        default: false,
        trace: None,
        content: Number(|n| n.vital("procs.running"), units::short_count),
    },
    Column {
        name: "users",
        title: "USERS",
        help: "Users logged in",
        width: 5,
        priority: 85,
        default: false,
        trace: None,
        content: Number(|n| n.vital("users.logged_in"), units::short_count),
    },
    Column {
        name: "swap",
        title: "SWAP",
        help: "Swap space in use",
        width: 5,
        priority: 70,
        default: false,
        trace: None,
        content: Number(|n| n.vital("swap.used"), units::short_bytes),
    },
    Column {
        name: "health",
        title: "HEALTH",
        help: "Health score from the node's self-probes",
        width: 6,
        priority: 195,
        default: true,
        trace: None,
        content: Level(Node::health, units::short_percent, |n| {
            Some(1.0 - n.health()?)
        }),
    },
    Column {
        name: "since",
        title: "SINCE",
        help: "Time in the current state",
        width: 5,
        priority: 75,
        default: false,
        trace: None,
        content: Clock(|n| Some(n.view.state_seconds)),
    },
    Column {
        name: "version",
        title: "VERSION",
        help: "Daemon version",
        width: 8,
        priority: 50,
        default: false,
        trace: None,
        content: Text(|n| Cow::Borrowed(n.text("peermon.version").unwrap_or(""))),
    },
    Column {
        name: "address",
        title: "ADDRESS",
        help: "Gossip address",
        width: 21,
        priority: 55,
        default: false,
        trace: None,
        content: Text(|n| Cow::Borrowed(n.view.addresses.first().map_or("", |a| a))),
    },
    Column {
        name: "source",
        title: "SOURCE",
        help: "Data source, if the values are not measured by the node",
        width: 14,
        priority: 110,
        default: true,
        trace: None,
        content: Text(|n| Cow::Borrowed(n.text("source").unwrap_or(""))),
    },
    Column {
        name: "id",
        title: "ID",
        help: "Node ID",
        width: 8,
        priority: 40,
        default: false,
        trace: None,
        content: Text(|n| Cow::Borrowed(n.view.id.get(..8).unwrap_or(&n.view.id))),
    },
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
            _ => self.trace.and_then(|t| n.level(t)),
        }
    }

    /// Returns how much trouble the value means, if any. Utilisation alone never does.
    pub(crate) fn trouble(&self, n: &Node) -> Option<Role> {
        match self.name {
            "mem" | "fs" => Role::for_capacity(self.value(n)?),
            "press" => Role::above(n.vital("pressure.memory")?, MEMORY_PRESSURE),
            "temp" => Role::above(self.value(n)?, TEMPERATURE),
            "health" => Role::above(1.0 - self.value(n)?, HEALTH_LOSS),
            _ => None,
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

/// Looks up a column by name or heading, ignoring case.
pub(crate) fn find(name: &str) -> Option<ColumnIndex> {
    COLUMNS
        .iter()
        .position(|c| c.name.eq_ignore_ascii_case(name) || c.title.eq_ignore_ascii_case(name))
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
        State::Left | State::Off => 0,
        State::Alive => 1,
        State::Stale => 2,
        State::Suspect => 3,
        State::Down => 4,
    }
}

/// The columns that the user has chosen, and what is known about their contents.
#[derive(Debug)]
pub(crate) struct Columns {
    /// Whether each of [`COLUMNS`] is enabled.
    enabled: Vec<bool>,
    /// Whether any node has a value for each of [`COLUMNS`].
    has_data: Vec<bool>,
    name_width: usize,
}

impl Columns {
    /// Enables the name and the columns in `names`, or the default columns if it is empty.
    pub(crate) fn new(names: &[String]) -> Result<Columns, String> {
        let defaults = || COLUMNS.iter().map(|c| c.default);
        let mut enabled: Vec<bool> = defaults().map(|d| d && names.is_empty()).collect();
        enabled[NAME] = true;
        for name in names {
            enabled[require(name)?] = true;
        }
        Ok(Columns {
            enabled,
            has_data: defaults().collect(),
            name_width: 0,
        })
    }

    /// Records which columns have values in a new table, and the width of its longest name.
    pub(crate) fn update(&mut self, has_data: Vec<bool>, name_width: usize) {
        self.has_data = has_data;
        self.name_width = self.name_width.max(name_width.min(NAME_WIDTH_MAX));
    }

    pub(crate) fn toggle(&mut self, column: ColumnIndex) {
        self.enabled[column] = !self.enabled[column];
    }

    pub(crate) fn is_enabled(&self, column: ColumnIndex) -> bool {
        self.enabled[column]
    }

    pub(crate) fn has_data(&self, column: ColumnIndex) -> bool {
        self.has_data[column]
    }

    /// Returns the columns that are enabled and have values, in display order.
    pub(crate) fn shown(&self) -> impl Iterator<Item = ColumnIndex> {
        (0..COLUMNS.len()).filter(|c| self.enabled[*c] && self.has_data[*c])
    }

    /// Returns the width of the longest name seen. It never shrinks, which keeps the layout stable.
    pub(crate) fn name_width(&self) -> usize {
        self.name_width
    }
}

/// Like [`find`], with an error that lists the valid names.
pub(crate) fn require(name: &str) -> Result<ColumnIndex, String> {
    find(name).ok_or_else(|| {
        let names: Vec<_> = COLUMNS.iter().map(|c| c.name).collect();
        format!(
            "unknown column {name:?}; valid columns: {}",
            names.join(", ")
        )
    })
}

/// Returns whether a column has a scale and can therefore colour the heat map.
pub(crate) fn has_level(index: ColumnIndex) -> bool {
    let c = &COLUMNS[index];
    c.trace.is_some() || matches!(c.content, Level(..))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn columns_are_found_by_name_or_heading() {
        for (index, column) in COLUMNS.iter().enumerate() {
            assert_eq!([column.name, column.title].map(find), [Some(index); 2]);
        }
    }
}
