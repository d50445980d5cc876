//! Per-device statistics on a node page: CPUs, disks, file systems, network interfaces and GPUs.

use super::section::{Item, Section, indent};
use super::{Painter, spark, width};
use crate::text::natural_cmp;
use crate::theme::Role;
use crate::units;
use peermon_api::{CpuView, DiskView, FileSystemView, GpuView, InterfaceView, MemoryView};
use peermon_model::columns;
use ratatui::layout::Rect;
use ratatui::style::Style;

/// Maximum height of the two CPU layouts; see [`Layout`].
const BAR_ROWS: usize = 8;
const STRIP_ROWS: usize = 4;
/// Widths of a utilisation bar and of the percentage after it.
const BAR_WIDTH: u16 = 6;
const PERCENT_WIDTH: u16 = 5;
/// Gap between CPU bars.
const GAP: u16 = 2;
/// Maximum rows per table. A footer counts the rest.
const ROWS_MAX: usize = 8;
/// Maximum width of a device name.
const NAME_WIDTH_MAX: u16 = 28;

/// The layout of per-CPU utilisation.
#[derive(Clone, Copy, PartialEq, Debug)]
enum Layout {
    /// A labelled bar for each CPU.
    Bars { per_row: usize, name_width: u16 },
    /// One character per CPU or group of CPUs, used when bars do not fit.
    Strip { per_cell: usize, per_row: usize },
}

fn layout(cores: &[CpuView], width: u16) -> Layout {
    let name_width = cores
        .iter()
        .map(|c| super::width(&c.name))
        .max()
        .unwrap_or(0) as u16;
    let per_row = usize::from(
        (value_width(width) + GAP) / (name_width + 1 + BAR_WIDTH + PERCENT_WIDTH + GAP),
    )
    .max(1);
    if cores.len().div_ceil(per_row) <= BAR_ROWS {
        return Layout::Bars {
            per_row,
            name_width,
        };
    }
    let per_row = usize::from(value_width(width)).max(1);
    Layout::Strip {
        per_cell: cores.len().div_ceil(per_row * STRIP_ROWS).max(1),
        per_row,
    }
}

fn value_width(width: u16) -> u16 {
    // Blocks are drawn one cell to the right of the section's edge.
    (width + 1).saturating_sub(indent(width + 1))
}

pub(super) fn cores<'a>(cores: &'a [CpuView], section: &mut Section<'a>) {
    if cores.iter().all(|c| c.busy.is_none()) {
        return;
    }

    let height = |width: u16| match layout(cores, width) {
        Layout::Bars { per_row, .. } => cores.len().div_ceil(per_row) as u16,
        Layout::Strip { per_cell, per_row } => cores.len().div_ceil(per_cell * per_row) as u16,
    };
    section.items.push(Item::Block(
        Box::new(height),
        Box::new(|painter, area| draw_cores(cores, painter, area)),
    ));

    let busiest = cores
        .iter()
        .max_by(|a, b| a.busy.unwrap_or(-1.0).total_cmp(&b.busy.unwrap_or(-1.0)));
    section.entry("busiest CPU", busiest.and_then(busiest_core));

    let clocks = || cores.iter().filter_map(|c| c.frequency);
    let ghz = |hertz: f64| format!("{:.1}", hertz / 1e9);
    let clock = clocks()
        .reduce(f64::min)
        .zip(clocks().reduce(f64::max))
        .map(|(low, high)| match (ghz(low), ghz(high)) {
            (low, high) if low == high => format!("{high} GHz"),
            (low, high) => format!("{low} to {high} GHz"),
        });
    section.entry("frequency", clock);
}

fn busiest_core(core: &CpuView) -> Option<String> {
    let mut text = format!("{}: {}", core.name, units::percent(core.busy?));
    for (ratio, label) in [(core.system, "system"), (core.iowait, "I/O wait")] {
        if let Some(ratio) = ratio.filter(|s| *s >= 0.005) {
            text.push_str(&format!(", {} {label}", units::percent(ratio)));
        }
    }
    Some(text)
}

fn draw_cores(cores: &[CpuView], painter: &mut Painter<'_>, area: Rect) {
    let dim = painter.style(Role::Dim);
    let available = value_width(area.width);
    let x = area.right().saturating_sub(available);
    let label = area.width.saturating_sub(available).saturating_sub(1);

    match layout(cores, area.width) {
        Layout::Bars {
            per_row,
            name_width,
        } => {
            painter.text(area.x, area.y, label, "per CPU", dim);
            for (i, core) in cores.iter().enumerate() {
                let start_x =
                    x + (i % per_row) as u16 * (name_width + 1 + BAR_WIDTH + PERCENT_WIDTH + GAP);
                let y = area.y + (i / per_row) as u16;
                painter.text_right(start_x, y, name_width, &core.name, dim);
                let Some(busy) = core.busy else { continue };
                let bar = BAR_WIDTH.min(area.right().saturating_sub(start_x + name_width + 1));
                spark::gauge(painter, start_x + name_width + 1, y, bar, busy, None);
                let style = painter.palette.level(busy);
                painter.text_right(
                    start_x + name_width + 1 + BAR_WIDTH,
                    y,
                    PERCENT_WIDTH,
                    &units::short_percent(busy),
                    style,
                );
            }
        }
        Layout::Strip { per_cell, per_row } => {
            for (row, row_cores) in cores.chunks(per_cell * per_row).enumerate() {
                let y = area.y + row as u16;
                let range = row_cores
                    .first()
                    .zip(row_cores.last())
                    .map_or(String::new(), |(a, b)| format!("{}-{}", a.name, b.name));
                let name = if per_cell > 1 {
                    format!("{range} by {per_cell}")
                } else {
                    range
                };
                painter.text(area.x, y, label, &name, dim);
                spark::line(painter, x, y, row_cores.chunks(per_cell).map(mean), None);
            }
        }
    }
}

/// Returns the mean utilisation of the CPUs that report one.
fn mean(cores: &[CpuView]) -> Option<f64> {
    let (sum, count) = cores
        .iter()
        .filter_map(|c| c.busy)
        .fold((0.0, 0), |(sum, n), busy| (sum + busy, n + 1));
    (count > 0).then(|| sum / f64::from(count))
}

pub(super) fn memory(m: &MemoryView, section: &mut Section<'_>) {
    let bytes = |n: u64| units::bytes(n as f64);
    let total = m.total.filter(|t| *t > 0);
    let cached = m.cached.map(|c| c.saturating_add(m.buffers.unwrap_or(0)));
    for (name, size) in [("cache", cached), ("free", m.free)] {
        let percentage = |size: u64| {
            total.map_or(String::new(), |t| {
                format!(", {}", units::percent(size as f64 / t as f64))
            })
        };
        section.entry(
            name,
            size.map(|size| format!("{}{}", bytes(size), percentage(size))),
        );
    }

    let breakdown = [
        (m.kernel, "kernel"),
        (m.shared, "shared"),
        (m.dirty.filter(|d| *d > 0), "dirty"),
    ];
    let breakdown: Vec<String> = breakdown
        .iter()
        .filter_map(|(n, label)| Some(format!("{} {label}", bytes((*n)?))))
        .collect();
    section.entry("breakdown", Some(breakdown.join(", ")));
    let swaps = m.swap_in.zip(m.swap_out).filter(|(i, o)| i + o >= 1.0);
    section.entry(
        "swapping",
        swaps.map(|(i, o)| format!("{} in, {} out", units::rate(i), units::rate(o))),
    );
}

/// The content of a table cell.
enum Cell {
    Text(String, Style),
    /// A level, and its role if it means trouble.
    Bar(f64, Option<Role>),
    Unknown,
}

/// A table column: title, width and priority on narrow terminals.
struct Column(&'static str, u16, u8);

/// A device name and its cells.
type Row = (String, Vec<Cell>);

fn number_cell(value: Option<f64>, format: fn(f64) -> String) -> Cell {
    value.map_or(Cell::Unknown, |v| Cell::Text(format(v), Style::new()))
}

/// Formats an error rate, highlighted with `style` if it is not zero.
fn error_cell(value: Option<f64>, style: Style) -> Cell {
    match value {
        Some(v) if v > 0.0 => Cell::Text(units::short_number(v), style),
        Some(_) => Cell::Text("0".into(), Style::new()),
        None => Cell::Unknown,
    }
}

fn bar_cell(value: Option<f64>) -> Cell {
    value.map_or(Cell::Unknown, |level| Cell::Bar(level, None))
}

fn capacity_cell(used: Option<f64>) -> Cell {
    used.map_or(Cell::Unknown, |used| {
        Cell::Bar(used, Role::for_capacity(used))
    })
}

/// Appends a table with a heading row and an optional footer to `section`.
fn table<'a>(
    columns: &'static [Column],
    name_title: &'static str,
    rows: Vec<Row>,
    footer: Option<String>,
    section: &mut Section<'a>,
) {
    if rows.is_empty() {
        return;
    }

    let name_width = rows
        .iter()
        .map(|(name_width, _)| width(name_width) as u16)
        .max()
        .unwrap_or(0)
        .clamp(width(name_title) as u16, NAME_WIDTH_MAX);
    section.items.push(Item::Row(Box::new(move |painter, area| {
        let dim = painter.style(Role::Dim);
        let (name_width, slots) = slots(columns, name_width, area.width);
        painter.text(area.x, area.y, name_width, name_title, dim);
        for (column, x) in slots {
            painter.text_right(
                area.x + x,
                area.y,
                columns[column].1,
                columns[column].0,
                dim,
            );
        }
    })));

    for (text, cells) in rows {
        section.items.push(Item::Row(Box::new(move |painter, area| {
            let (name_width, slots) = slots(columns, name_width, area.width);
            painter.text(area.x, area.y, name_width, &text, Style::new());
            for (column, x) in slots {
                let x = area.x + x;
                let cell_width = columns[column].1;
                let dim = painter.style(Role::Dim);
                match cells.get(column) {
                    Some(Cell::Text(text, style)) => {
                        painter.text_right(x, area.y, cell_width, text, *style);
                    }
                    Some(Cell::Bar(level, trouble)) => {
                        spark::gauge(
                            painter,
                            x,
                            area.y,
                            cell_width - PERCENT_WIDTH,
                            *level,
                            *trouble,
                        );
                        let style = trouble
                            .map_or(painter.palette.level(*level), |role| painter.style(role));
                        painter.text_right(
                            x + cell_width - PERCENT_WIDTH,
                            area.y,
                            PERCENT_WIDTH,
                            &units::short_percent(*level),
                            style,
                        );
                    }
                    Some(Cell::Unknown) | None => {
                        painter.text_right(x, area.y, cell_width, "-", dim);
                    }
                }
            }
        })));
    }
    if let Some(footer) = footer {
        section.items.push(Item::Paragraph(footer, Style::new()));
    }
}

/// Returns the width of the name, and the index and x offset of each column that fits.
fn slots(columns: &[Column], name_width: u16, available: u16) -> (u16, Vec<(usize, u16)>) {
    let space = available.saturating_sub(name_width.min(available / 2));
    let priorities = columns.iter().map(|column| column.2).enumerate();
    let needed = |chosen: &[usize]| chosen.iter().map(|c| columns[*c].1 + 1).sum::<u16>();
    let visible = columns::choose(priorities, |chosen| needed(chosen) <= space);
    let remaining = space - needed(&visible);

    let name_width = (name_width.min(available / 2) + remaining).min(name_width);
    let mut x = name_width + 1;
    let position = |c: usize| {
        let start_x = x;
        x += columns[c].1 + 1;
        (c, start_x)
    };
    (name_width, visible.into_iter().map(position).collect())
}

pub(super) fn disks(disks: &[DiskView], section: &mut Section<'_>) {
    static COLUMNS: &[Column] = &[
        Column("busy", BAR_WIDTH + PERCENT_WIDTH, 250),
        Column("read", 6, 240),
        Column("write", 6, 241),
        Column("ops/s", 6, 220),
        Column("latency", 7, 230),
        Column("queue", 5, 210),
    ];

    let row = |d: &DiskView| {
        let ops = d.reads.zip(d.writes).map(|(r, w)| r + w);
        let cells = vec![
            bar_cell(d.busy),
            number_cell(d.read, units::short_rate),
            number_cell(d.written, units::short_rate),
            number_cell(ops, units::short_count),
            number_cell(d.latency_seconds, units::short_latency),
            number_cell(d.queue, units::short_count),
        ];
        (d.name.clone(), cells)
    };

    let busiest_hidden = disks
        .get(ROWS_MAX..)
        .unwrap_or_default()
        .iter()
        .max_by(|a, b| a.busy.unwrap_or(-1.0).total_cmp(&b.busy.unwrap_or(-1.0)));
    let footer = busiest_hidden.map(|disk| {
        let busy = disk.busy.map_or(String::new(), |b| {
            format!(" (busiest: {}, {})", disk.name, units::percent(b))
        });
        format!("and {} more{busy}", disks.len() - ROWS_MAX)
    });
    table(
        COLUMNS,
        "disk",
        disks.iter().take(ROWS_MAX).map(row).collect(),
        footer,
        section,
    );
}

pub(super) fn file_systems(all: &[FileSystemView], style: Style, section: &mut Section<'_>) {
    static COLUMNS: &[Column] = &[
        Column("used", BAR_WIDTH + PERCENT_WIDTH, 250),
        Column("free", 6, 240),
        Column("size", 6, 230),
        Column("type", 8, 220),
    ];

    // Unresponsive file systems come first, then the fullest.
    let mut list: Vec<&FileSystemView> = all.iter().collect();
    let urgency = |f: &FileSystemView| {
        if f.responsive {
            f.used.unwrap_or(-1.0)
        } else {
            f64::INFINITY
        }
    };
    list.sort_by(|a, b| {
        urgency(b)
            .total_cmp(&urgency(a))
            .then_with(|| natural_cmp(&a.mountpoint, &b.mountpoint))
    });

    let bytes = |n: Option<u64>| number_cell(n.map(|n| n as f64), units::short_bytes);
    let row = |f: &&FileSystemView| {
        let used = if f.responsive {
            capacity_cell(f.used)
        } else {
            Cell::Text("no response".into(), style)
        };
        let kind = if f.read_only {
            format!("{} ro", f.kind)
        } else {
            f.kind.clone()
        };
        (
            f.mountpoint.clone(),
            vec![
                used,
                bytes(f.available),
                bytes(f.size),
                Cell::Text(kind, Style::new()),
            ],
        )
    };
    let footer = list
        .len()
        .checked_sub(ROWS_MAX)
        .filter(|m| *m > 0)
        .map(|m| format!("and {m} more with lower usage"));
    table(
        COLUMNS,
        "mount point",
        list.iter().take(ROWS_MAX).map(row).collect(),
        footer,
        section,
    );
}

pub(super) fn gpus(all: &[GpuView], section: &mut Section<'_>) {
    static COLUMNS: &[Column] = &[
        Column("busy", BAR_WIDTH + PERCENT_WIDTH, 250),
        Column("used", 6, 245),
        Column("memory", 6, 240),
        Column("°C", 4, 230),
        Column("watts", 5, 225),
    ];

    let row = |gpu: &GpuView| {
        let cells = vec![
            bar_cell(gpu.busy),
            number_cell(gpu.mem_used.map(|b| b as f64), units::short_bytes),
            number_cell(gpu.mem_total.map(|b| b as f64), units::short_bytes),
            number_cell(gpu.temperature, |celsius| format!("{celsius:.0}")),
            number_cell(gpu.power, |watts| format!("{watts:.0}")),
        ];
        (gpu.name.clone(), cells)
    };
    table(COLUMNS, "GPU", all.iter().map(row).collect(), None, section);
}

pub(super) fn interfaces(all: &[InterfaceView], style: Style, section: &mut Section<'_>) {
    static COLUMNS: &[Column] = &[
        Column("in", 6, 250),
        Column("out", 6, 249),
        Column("utilisation", BAR_WIDTH + PERCENT_WIDTH, 230),
        Column("speed", 6, 225),
        Column("drops/s", 7, 240),
        Column("errors/s", 8, 235),
    ];

    // Sort by total traffic, which gives a stable order. Interfaces without a link come last.
    let mut list: Vec<&InterfaceView> = all.iter().collect();
    let total_bytes = |i: &InterfaceView| {
        i.received_bytes
            .unwrap_or(0)
            .saturating_add(i.sent_bytes.unwrap_or(0))
    };
    list.sort_by_key(|i| (i.link == Some(false), std::cmp::Reverse(total_bytes(i))));

    let row = |i: &&InterfaceView| {
        let peak = i.received.into_iter().chain(i.sent).reduce(f64::max);
        let utilisation = peak
            .zip(i.speed.filter(|s| *s > 0.0))
            .map(|(bytes, speed)| bytes * 8.0 / speed);
        let cells = vec![
            number_cell(i.received, units::short_rate),
            number_cell(i.sent, units::short_rate),
            bar_cell(utilisation),
            number_cell(i.speed, |bits| format!("{}b", units::short_rate(bits))),
            error_cell(i.drops, style),
            error_cell(i.errors, style),
        ];
        (
            if i.link == Some(false) {
                format!("{} (no link)", i.name)
            } else {
                i.name.clone()
            },
            cells,
        )
    };
    let footer = list
        .len()
        .checked_sub(ROWS_MAX)
        .filter(|m| *m > 0)
        .map(|m| format!("and {m} more with less traffic"));
    table(
        COLUMNS,
        "interface",
        list.iter().take(ROWS_MAX).map(row).collect(),
        footer,
        section,
    );
}
