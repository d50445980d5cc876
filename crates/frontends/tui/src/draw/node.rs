//! The detail page of a node. Sections without data are omitted.

use super::header::node_symbol;
use super::section::{self, Item, Section};
use super::{Painter, areas, devices, health, processes};
use crate::app::{App, Page};
use crate::connection::UNRESPONSIVE_AFTER;
use crate::table::{Id, Node, Table};
use crate::theme::Role;
use crate::trace::Trace;
use crate::units;
use peermon_api::gpus::GpuStatus;
use peermon_api::{FactValue, State, ZoneView};
use peermon_model::vitals;
use ratatui::buffer::Buffer;
use ratatui::layout::{Position, Rect};
use ratatui::style::Style;
use std::collections::BTreeSet;

/// Minimum terminal width for a two-column layout.
const TWO_COLUMN_MIN_WIDTH: u16 = 100;
/// Number of processes and users on the node page. The process list has the rest.
const PROCESSES_MAX: usize = 5;
const USERS_MAX: usize = 4;

pub(super) fn draw(
    app: &App,
    table: &Table,
    id: Id,
    scroll: usize,
    painter: &mut Painter<'_>,
    area: Rect,
) {
    let Some(n) = table.find(id) else {
        let style = painter.style(Role::Dim);
        painter.text(
            1,
            area.y,
            area.width,
            "This node is no longer in the cluster. Press Esc to go back.",
            style,
        );
        return;
    };

    let page = render(app, table, n, area.width);
    // The terminal may have grown, or the page shrunk, since the last scroll.
    let scroll = scroll.min(usize::from(page.area.height.saturating_sub(area.height)));
    for y in 0..area
        .height
        .min(page.area.height.saturating_sub(scroll as u16))
    {
        for x in 0..area.width {
            if let Some(cell) = page.cell(Position {
                x,
                y: y + scroll as u16,
            }) {
                painter.buffer[(x, area.y + y)] = cell.clone();
            }
        }
    }

    let below = usize::from(page.area.height).saturating_sub(scroll + usize::from(area.height));
    if below > 0 && area.height > 1 {
        let style = painter.style(Role::Accent);
        painter.text_right(
            0,
            area.bottom() - 1,
            area.width,
            &format!(" ↓ {below} more "),
            style,
        );
    }
}

/// Returns the number of rows that do not fit on the screen.
pub(crate) fn overflow(app: &App) -> usize {
    let (Some(table), Some(id)) = (&app.table, app.page.node()) else {
        return 0;
    };
    let body = areas(app).body;
    let page = table.find(id).map(|n| render(app, table, n, body.width));
    page.map_or(0, |p| {
        usize::from(p.area.height.saturating_sub(body.height))
    })
}

/// Renders the full page off-screen, so that it can be scrolled.
fn render(app: &App, table: &Table, n: &Node, width: u16) -> Buffer {
    if matches!(app.page, Page::Process(..)) {
        return processes::page(app, n, width);
    }

    let zone = table.zones.iter().find(|z| z.name == n.view.zone);
    let sections = [resource_sections(app, n), info_sections(app, n, zone)].map(|mut side| {
        side.retain(|s| !s.items.is_empty());
        side
    });
    let two_columns = width >= TWO_COLUMN_MIN_WIDTH;
    let column_width = if two_columns {
        (width - 3) / 2
    } else {
        width.saturating_sub(2)
    };
    let heights = sections
        .each_ref()
        .map(|side| side.iter().map(|s| s.height(column_width)).sum::<u16>());
    let height = 3 + if two_columns {
        heights[0].max(heights[1])
    } else {
        heights[0] + heights[1]
    };

    let mut page = Buffer::empty(Rect::new(0, 0, width, height));
    let mut painter = Painter {
        buffer: &mut page,
        palette: app.palette,
    };
    draw_heading(app, n, &mut painter, width);
    let mut x = 1;
    let mut y = 3;
    for (i, side) in sections.iter().enumerate() {
        if i == 1 && two_columns {
            x = column_width + 2;
            y = 3;
        }
        y = section::draw(app, n, side, &mut painter, x, y, column_width);
    }
    page
}

fn draw_heading(app: &App, n: &Node, painter: &mut Painter<'_>, width: u16) {
    let v = &n.view;
    let table_age = app.table_age();
    let state = painter.palette.state(v.state);
    let dim = painter.style(Role::Dim);
    let best = painter.style(Role::Best);
    let (symbol, symbol_style) = node_symbol(app, n, painter);
    let mut spans = vec![
        (format!(" {symbol} "), symbol_style),
        (v.name.clone(), painter.style(Role::Strong)),
        (
            format!(
                "  {} for {}",
                v.state.name(),
                units::age(v.state_seconds + table_age)
            ),
            state,
        ),
    ];
    if let Some(rank) = n.rank {
        spans.push((
            if rank == 0 {
                "  ★ best node".into()
            } else {
                format!("  ★ ranked {}", rank + 1)
            },
            best,
        ));
    }
    if v.this {
        spans.push(("  this node".into(), dim));
    }
    painter.spans(0, 0, width, &spans);

    let age = match v.age_seconds {
        Some(age) => (
            format!("   updated {} ago", units::age(age + table_age)),
            super::list::age_style(n, table_age, painter),
        ),
        None => ("   no data yet".to_string(), dim),
    };
    let spans = [
        age,
        (
            format!(", interval {}", units::seconds(v.period_seconds)),
            dim,
        ),
        (format!(". {}", status(app, n)), Style::new()),
    ];
    painter.spans(0, 1, width, &spans);
}

/// Summarises the node's state. Its problems are listed above the page.
fn status(app: &App, n: &Node) -> &'static str {
    match n.view.state {
        State::Suspect => "Missed its last update.",
        State::Down => "Down; showing last known values.",
        State::Off => "Off; showing last known values.",
        State::Left => "Stopped.",
        State::Stale => "Zone unreachable; showing last known values.",
        State::Alive if app.problems.trouble(n).is_some() => "Needs attention.",
        State::Alive if n.view.drained.is_some() => "Drained.",
        State::Alive if app.problems.is_complete() => "No problems.",
        State::Alive => "",
    }
}

/// Builds a section that is empty unless the node's details are unavailable or out of date.
fn fetch_warning(app: &App) -> Section<'_> {
    let age = app.now - app.node.updated_at;
    let is_stale = app.node.stats.is_some()
        && !app.connection.is_paused()
        && age > app.refresh_interval() + UNRESPONSIVE_AFTER;
    let stale = is_stale.then(|| format!("Last updated {} ago.", units::age(age.as_secs_f64())));

    let mut section = Section::new("Processes, devices and probes");
    if let Some(text) = app.node.error().cloned().or(stale) {
        section
            .items
            .push(Item::Paragraph(text, app.palette.style(Role::Warn)));
    }
    section
}

/// Builds the left column: health and resource usage.
fn resource_sections<'a>(app: &'a App, n: &'a Node) -> Vec<Section<'a>> {
    let percent = |name: &str| n.vital(name).map(units::percent);
    let count = |fact: &str| n.number(fact).map(|c| format!("{c:.0}"));

    let mut cpu = Section::new("CPU");
    cpu.chart(app, n, Trace::Cpu);
    cpu.gauge("busy", n.vital("cpu.busy"), units::percent);
    cpu.entry("I/O wait", percent("cpu.iowait"));
    cpu.entry("steal", percent("cpu.steal"));
    cpu.entry(
        "peak system",
        percent("cpu.system.max3m").map(|p| format!("{p} in the last 3 min")),
    );
    let cores = [
        ("cpu.threads", "thread"),
        ("cpu.cores", "core"),
        ("cpu.sockets", "socket"),
    ];
    let plural = |c: &str| if c == "1" { "" } else { "s" };
    let cores = cores
        .iter()
        .filter_map(|(fact, noun)| count(fact).map(|c| format!("{c} {noun}{}", plural(&c))));
    let cores: Vec<String> = cores.collect();
    cpu.entry("topology", Some(cores.join(", ")));
    let stats = app.node.devices();
    stats.inspect(|stats| devices::cores(&stats.cpus, &mut cpu));
    cpu.entry("model", n.text("cpu.model").map(Into::into));
    cpu.entry(
        "temperature",
        n.vital("temperature.max")
            .map(|t| format!("{t:.0} °C (hottest sensor)")),
    );

    let mut load = Section::new("Load");
    let threads = n.number("cpu.threads").filter(|t| *t > 0.0);
    let per_thread = |l: f64| {
        threads.map_or(String::new(), |t| {
            format!(", {} per CPU", units::short_number(l / t))
        })
    };
    load.entry(
        "1 minute",
        n.vital("load.1")
            .map(|l| format!("{}{}", units::short_number(l), per_thread(l))),
    );
    load.entry(
        "runnable",
        n.vital("procs.running").map(|p| format!("{p:.0}")),
    );
    load.entry(
        "users",
        n.vital("users.logged_in")
            .map(|u| format!("{u:.0} logged in")),
    );

    let mut memory = Section::new("Memory");
    memory.chart(app, n, Trace::Memory);
    let used_of_total = |used: Option<f64>, total: Option<f64>| {
        Some(format!(
            "{} of {}",
            units::bytes(used?),
            units::bytes(total?)
        ))
    };
    let used = used_of_total(n.mem_used(), n.number("mem.total")).unwrap_or_default();
    memory.capacity("used", n.level(Trace::Memory), |_| used.clone());
    memory.entry("available", n.vital("mem.available").map(units::bytes));
    memory.entry(
        "swap used",
        used_of_total(
            n.vital("swap.used"),
            n.number("swap.total").filter(|t| *t > 0.0),
        ),
    );

    stats.inspect(|stats| devices::memory(&stats.memory, &mut memory));

    let mut pressure = Section::new("Pressure (time stalled)");
    pressure.gauge("CPU", n.vital("pressure.cpu"), units::percent);
    pressure.gauge("memory", n.vital("pressure.memory"), units::percent);
    pressure.gauge("I/O", n.vital("pressure.io"), units::percent);

    let mut disks = Section::new("Disk I/O");
    disks.gauge("busiest", n.vital("disk.busy"), |b| {
        format!("{} busy", units::percent(b))
    });

    stats.inspect(|stats| devices::disks(&stats.disks, &mut disks));
    let mut file_systems = Section::new("File systems");
    file_systems.capacity("fullest", n.vital("fs.used.max"), units::percent);
    stats.inspect(|stats| {
        devices::file_systems(
            &stats.file_systems,
            app.palette.style(Role::Bad),
            &mut file_systems,
        );
    });

    let mut gpus = Section::new("GPUs");
    gpus.chart(app, n, Trace::Gpu);
    gpus.gauge("busiest", n.vital("gpu.busy"), units::percent);
    let total = n
        .number("gpu.mem.total")
        .map_or(String::new(), |t| format!(" of {}", units::bytes(t)));
    gpus.gauge("memory", n.vital("gpu.mem.used"), |m| {
        format!("{}{total}", units::percent(m))
    });
    gpus.entry(
        "GPUs",
        n.number("gpu.count")
            .filter(|c| *c > 0.0)
            .map(|c| format!("{c:.0}")),
    );

    if let Some(stats) = app.node.devices() {
        devices::gpus(&stats.gpus, &mut gpus);
    }
    for gpu in app.node.gpus() {
        gpus.entry(&format!("GPU {} is", gpu.index), Some(describe_gpu(gpu)));
    }
    if let Some(usage) = app.node.usage() {
        processes::gpus(usage, &mut gpus);
    }
    vec![
        fetch_warning(app),
        health::section(app, n),
        cpu,
        memory,
        gpus,
        load,
        pressure,
        disks,
        file_systems,
    ]
}

/// Builds the right column: processes, network and static information.
fn info_sections<'a>(app: &'a App, n: &'a Node, zone: Option<&ZoneView>) -> Vec<Section<'a>> {
    let v = &n.view;
    let mut network = Section::new("Network");
    network.chart(app, n, Trace::Receive);
    network.entry("received", n.vital("net.rx.rate").map(units::vital_rate));
    network.chart(app, n, Trace::Send);
    network.entry("sent", n.vital("net.tx.rate").map(units::vital_rate));
    if let Some(stats) = app.node.devices() {
        devices::interfaces(
            &stats.interfaces,
            app.palette.style(Role::Bad),
            &mut network,
        );
    }
    let nics: BTreeSet<&str> = v
        .facts
        .keys()
        .filter_map(|k| Some(k.strip_prefix("nic.")?.rsplit_once('.')?.0))
        .collect();
    for nic in nics {
        let details = NIC_FACTS.iter().filter_map(|(suffix, prefix)| {
            let name = format!("nic.{nic}.{suffix}");
            Some(format!(
                "{prefix}{}",
                format_fact(&name, v.facts.get(&name)?)
            ))
        });
        network.entry(nic, Some(details.collect::<Vec<_>>().join(", ")));
    }

    let mut notices = Section::new("Notes");
    let others = v.notices.iter().filter(|n| n.failing_probe().is_none());
    others.for_each(|notice| notices.entry(&notice.topic, Some(notice.text.clone())));

    let mut labels = Section::new("Labels");
    let mut facts = Section::new("Facts");
    for (name, value) in &v.facts {
        if let Some(key) = name.strip_prefix("label.") {
            labels.entry(key, Some(format_fact(name, value)));
        } else if !SHOWN_ELSEWHERE.contains(&&**name) && !name.starts_with("nic.") {
            facts.entry(name, Some(format_fact(name, value)));
        }
    }
    facts.entry("addresses", Some(v.addresses.join(", ")));
    facts.entry("id", Some(v.id.clone()));
    facts.entry("incarnation", Some(v.incarnation.to_string()));

    let mut custom = Section::new("Custom vitals");
    for (name, value) in v
        .vitals
        .iter()
        .filter(|(name, _)| vitals::find(name).is_none())
    {
        custom.entry(name, Some(units::value(name, *value)));
    }

    let mut zone_section = Section::new("Zone");
    if let Some(z) = zone {
        zone_section.entry("name", Some(z.name.clone()));
        let state = if z.stale { ", unreachable" } else { "" };
        zone_section.entry(
            "nodes",
            Some(format!(
                "{} up{state}",
                z.totals.as_ref().map_or(z.nodes, |t| t.up as usize)
            )),
        );
        zone_section.entry("relays", Some(z.relays.join(", ")));
        zone_section.entry(
            "last update",
            z.age_seconds
                .map(|a| format!("{} ago", units::age(a + app.table_age()))),
        );
    } else if !v.zone.is_empty() {
        zone_section.entry("name", Some(v.zone.clone()));
    }

    let [processes, users] = processes::sections(app, PROCESSES_MAX, USERS_MAX);
    vec![
        processes,
        users,
        network,
        notices,
        zone_section,
        labels,
        custom,
        facts,
    ]
}

/// The facts shown for each network interface, as (name suffix, display prefix).
const NIC_FACTS: &[(&str, &str)] = &[
    ("speed", ""),
    ("duplex", ""),
    ("mtu", "MTU "),
    ("driver", ""),
    ("firmware", "firmware "),
];

/// Facts omitted from the generic "Facts" section.
const SHOWN_ELSEWHERE: &[&str] = &[
    "cpu.threads",
    "cpu.cores",
    "cpu.sockets",
    "cpu.model",
    "mem.total",
    "swap.total",
    "gpu.count",
    "gpu.free",
    "gpu.held_idle",
    "gpu.failed",
    "gpu.mem.total",
    "boot.time",
];

/// Returns a text such as `held, idle for 5 min, ada, job 7`.
fn describe_gpu(gpu: &GpuStatus) -> String {
    let idle = gpu
        .idle_seconds
        .map(|seconds| format!("idle for {}", units::seconds(seconds)));
    let state = Some(gpu.state.name().to_string());
    let active = gpu
        .sm_active
        .map(|ratio| format!("SM {}", units::percent(ratio)));
    let shared = gpu
        .shares
        .iter()
        .map(|share| share.granted as f64)
        .reduce(|a, b| a + b);
    let parts = [
        state,
        idle,
        active,
        shared.map(|bytes| format!("{} in shares", units::bytes(bytes))),
        gpu.users(),
        gpu.workloads().map(|list| list.replace(',', ", ")),
        gpu.reason.clone(),
    ];
    let text = Vec::from_iter(parts.into_iter().flatten()).join(", ");
    text.replace(char::is_control, " ")
}

fn format_fact(name: &str, value: &FactValue) -> String {
    match value {
        FactValue::Text(t) => t.clone(),
        FactValue::Number(n) => units::value(name, *n),
    }
}
