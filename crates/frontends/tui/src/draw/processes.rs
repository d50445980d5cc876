//! Process views: the summary on the node page, the process list and the page of a single process.

use super::section::{self, Item, Section};
use super::{Painter, areas};
use crate::app::App;
use crate::processes::{COLUMNS, Content, format_cpu, gpu_memory};
use crate::table::Node;
use crate::theme::Role;
use crate::units;
use peermon_api::{ProcessView, ProcessesResponse, UserView};
use peermon_model::columns;
use ratatui::buffer::Buffer;
use ratatui::layout::{Position, Rect};
use ratatui::style::Style;

/// Height of the caption above the process list.
const CAPTION_HEIGHT: u16 = 1;
const LOADING: &str = "Loading processes ...";
const EMPTY_HINT: &str =
    "No process data. The node has just started, replays a trace or has `processes` off.";

/// Characters of the command line shown at the top of a process page.
const COMMAND_PREVIEW_CHARS: usize = 200;

/// The position and width of a visible column.
struct Slot {
    index: usize,
    x: u16,
    width: u16,
}

/// Lays out the columns that fit in `width`, from left to right.
fn slots(usage: &ProcessesResponse, width: u16) -> Vec<Slot> {
    let gpus = usage.gpus.iter().any(|g| g.mem.is_some());
    let workloads = usage.processes.iter().any(|p| p.workload.is_some());
    let priorities = (0..COLUMNS.len())
        .filter(|c| workloads || COLUMNS[*c].title != "WORKLOAD")
        .filter(|c| gpus || COLUMNS[*c].title != "GPU MEM")
        .map(|c| (c, COLUMNS[c].priority));
    let needed = |chosen: &[usize]| chosen.iter().map(|c| COLUMNS[*c].width + 1).sum::<u16>();
    let visible = columns::choose(priorities, |chosen| needed(chosen) <= width);
    let remaining = width - needed(&visible);

    let mut x = 0;
    let to_slot = |index: usize| {
        let last = index + 1 == COLUMNS.len();
        let slot = Slot {
            index,
            x,
            width: COLUMNS[index].width + if last { remaining } else { 0 },
        };
        x += slot.width + 1;
        slot
    };
    visible.into_iter().map(to_slot).collect()
}

fn is_right_aligned(index: usize) -> bool {
    !matches!(COLUMNS[index].content, Content::Text(_))
}

fn visible_slots(app: &App) -> Vec<Slot> {
    app.node
        .usage()
        .map_or_else(Vec::new, |u| slots(u, app.size.0.saturating_sub(2)))
}

/// Returns the indices of the visible columns.
pub(crate) fn columns(app: &App) -> impl Iterator<Item = usize> {
    visible_slots(app).into_iter().map(|s| s.index)
}

/// Returns the column at `x`.
pub(crate) fn column_at(app: &App, x: u16) -> Option<usize> {
    visible_slots(app)
        .into_iter()
        .find(|s| x <= 1 + s.x + s.width)
        .map(|s| s.index)
}

/// Returns the number of process rows that fit on the screen.
pub(crate) fn rows(app: &App) -> usize {
    usize::from(areas(app).body.height.saturating_sub(caption_height(app)))
}

/// Returns the visible row at `position`.
pub(crate) fn row_at(app: &App, position: Position) -> Option<usize> {
    let body = areas(app).body;
    let first_y = body.y + caption_height(app);
    (body.contains(position) && position.y >= first_y).then(|| usize::from(position.y - first_y))
}

fn caption_height(app: &App) -> u16 {
    if areas(app).body.height > 4 {
        CAPTION_HEIGHT
    } else {
        0
    }
}

pub(super) fn draw(app: &App, painter: &mut Painter<'_>, titles: Rect, body: Rect) {
    let dim = painter.style(Role::Dim);
    let usage = match app.node.stats.as_ref().map(|t| &t.usage) {
        None => return super::list::draw_message(LOADING, painter, body),
        Some(Err(error)) => return super::list::draw_message(error, painter, body),
        Some(Ok(usage)) if usage.processes.is_empty() => {
            return super::list::draw_message(EMPTY_HINT, painter, body);
        }
        Some(Ok(usage)) => usage,
    };

    let slots = visible_slots(app);
    if titles.height > 0 {
        self::titles(app, &slots, painter, titles);
    }
    let first_y = body.y + caption_height(app);
    if caption_height(app) > 0 {
        let age = units::age((app.now - app.node.updated_at).as_secs_f64());
        let listed = usage.processes.len();
        let tracked = usage.tracked;
        let text = format!(
            " Top {listed} of {tracked} processes on {}, updated {age} ago (100% = one CPU)",
            usage.name
        );
        painter.text(0, body.y, body.width, &text, dim);
    }

    for (y, p) in
        (first_y..body.bottom()).zip(app.node.sorted_processes().into_iter().skip(app.node.top))
    {
        row(
            p,
            usage,
            &slots,
            painter,
            Rect {
                x: 1,
                y,
                width: body.width.saturating_sub(2),
                height: 1,
            },
        );
        if app.node.cursor == Some(p.pid) {
            let style = painter.style(Role::Cursor);
            painter.fill(
                Rect {
                    y,
                    height: 1,
                    ..body
                },
                style,
            );
        }
    }
}

fn titles(app: &App, slots: &[Slot], painter: &mut Painter<'_>, area: Rect) {
    let style = painter.style(Role::Heading);
    painter.fill(area, style);
    for s in slots {
        let title = COLUMNS[s.index].title;
        let x = 1 + s.x;
        let sorted = s.index == app.node.sort;
        let style = if sorted {
            style.patch(painter.style(Role::Accent))
        } else {
            style
        };
        let descending = matches!(COLUMNS[s.index].content, Content::Number(..));
        let arrow = if !sorted {
            ""
        } else if descending != app.node.reversed {
            "▼"
        } else {
            "▲"
        };
        if is_right_aligned(s.index) {
            painter.text_right(
                x.saturating_sub(1),
                area.y,
                s.width + 1,
                &format!("{arrow}{title}"),
                style,
            );
        } else {
            painter.text(x, area.y, s.width, &format!("{title}{arrow}"), style);
        }
    }
}

/// Draws the column headings of the summary on the node page.
fn compact_titles(slots: &[Slot], painter: &mut Painter<'_>, area: Rect) {
    let dim = painter.style(Role::Dim);
    for s in slots {
        let title = COLUMNS[s.index].title.to_lowercase();
        let x = area.x + s.x;
        if is_right_aligned(s.index) {
            painter.text_right(x, area.y, s.width, &title, dim);
        } else {
            painter.text(x, area.y, s.width, &title, dim);
        }
    }
}

fn row(
    p: &ProcessView,
    usage: &ProcessesResponse,
    slots: &[Slot],
    painter: &mut Painter<'_>,
    area: Rect,
) {
    let dim = painter.style(Role::Dim);
    for s in slots {
        let (text, style) = match &COLUMNS[s.index].content {
            Content::Pid => (Some(p.pid.to_string()), dim),
            Content::Text(get) => (get(p).map(Into::into), Style::new()),
            Content::Number(get, format) => (get(p, usage).map(format), Style::new()),
        };
        let style = match (COLUMNS[s.index].title, p.cpus) {
            ("CPU", Some(cpus)) => painter.palette.level(cpus.min(1.0)),
            _ => style,
        };
        let (text, style) = text.map_or(("-".to_string(), dim), |t| (t, style));
        let x = area.x + s.x;
        if is_right_aligned(s.index) {
            painter.text_right(x, area.y, s.width, &text, style);
        } else {
            painter.text(x, area.y, s.width, &text, style);
        }
    }
}

/// Builds the node page sections for the top processes and users.
pub(super) fn sections(app: &App, processes: usize, users: usize) -> [Section<'_>; 2] {
    let mut by_process = Section::new("Processes");
    let mut by_user = Section::new("Users");
    let dim = app.palette.style(Role::Dim);
    let usage = match app.node.stats.as_ref().map(|t| &t.usage) {
        None => {
            by_process.items.push(Item::Paragraph(LOADING.into(), dim));
            return [by_process, by_user];
        }
        // The error is shown at the top of the page.
        Some(Err(_)) => return [by_process, by_user],
        Some(Ok(usage)) => usage,
    };

    if !usage.processes.is_empty() {
        by_process
            .items
            .push(Item::Row(Box::new(move |painter, area| {
                compact_titles(&slots(usage, area.width), painter, area);
            })));
    }
    for p in usage.processes.iter().take(processes) {
        by_process
            .items
            .push(Item::Row(Box::new(move |painter, area| {
                row(p, usage, &slots(usage, area.width), painter, area);
            })));
    }
    if usage.processes.is_empty() {
        by_process
            .items
            .push(Item::Paragraph(EMPTY_HINT.into(), dim));
    } else if let Some(more) = usage
        .processes
        .len()
        .checked_sub(processes)
        .filter(|m| *m > 0)
    {
        by_process.items.push(Item::Paragraph(
            format!(
                "and {more} more ({} tracked); press Enter to list",
                usage.tracked
            ),
            dim,
        ));
    }

    for u in usage.users.iter().take(users) {
        by_user
            .items
            .push(Item::Entry(u.user.clone(), user_summary(u), Style::new()));
    }
    [by_process, by_user]
}

fn user_summary(u: &UserView) -> String {
    let processes = format!(
        "{} process{}",
        u.processes,
        if u.processes == 1 { "" } else { "es" }
    );
    let disk = if u.disk_rate() >= 1.0 {
        format!(", disk I/O {}", units::rate(u.disk_rate()))
    } else {
        String::new()
    };
    format!(
        "CPU {}, {}, {processes}{disk}",
        format_cpu(u.cpus),
        units::bytes(u.mem as f64)
    )
}

/// Adds the processes that use GPU memory to `section`.
pub(super) fn gpus(usage: &ProcessesResponse, section: &mut Section<'_>) {
    for g in &usage.gpus {
        let memory = g
            .mem
            .map_or(String::new(), |m| format!(" {}", units::bytes(m as f64)));
        let owner = g
            .user
            .as_ref()
            .map_or(String::new(), |u| format!(", user {u}"));
        section.entry(
            &format!("GPU {}", g.gpu),
            Some(format!(
                "{}{owner} ({}){memory}",
                g.command.as_deref().unwrap_or("unknown"),
                g.pid
            )),
        );
    }
}

/// Renders the detail page of the open process.
pub(super) fn page(app: &App, n: &Node, width: u16) -> Buffer {
    let mut sections = Vec::new();
    let Some((p, removed)) = &app.node.process else {
        return Buffer::empty(Rect::new(0, 0, width, 1));
    };
    let details = app
        .node
        .details
        .as_ref()
        .filter(|(pid, _)| n.view.this && *pid == p.pid)
        .map(|(_, d)| d);
    let usage = app.node.usage();

    let mut identity = Section::new("Process");
    let line = details.and_then(|d| d.command_line.as_deref());
    // A long command line would push the rest off the screen, so the full text goes at the end.
    let preview = line.and_then(|l| {
        Some(format!(
            "{}...",
            l.get(..l.char_indices().nth(COMMAND_PREVIEW_CHARS)?.0)?
        ))
    });
    identity.entry("command line", preview.clone().or(line.map(str::to_string)));
    identity.entry("user", p.user.clone());
    identity.entry("workload", p.workload.as_ref().map(ToString::to_string));
    identity.entry(
        "state",
        p.state
            .as_deref()
            .map(|s| if s == "waiting" { "waiting for I/O" } else { s }.to_string()),
    );
    identity.entry(
        "started",
        p.running_seconds.map(|s| {
            format!(
                "{} ago",
                units::age(s + (app.now - app.node.updated_at).as_secs_f64())
            )
        }),
    );
    let parent = p.parent.map(|parent| {
        let command = usage.and_then(|u| {
            u.processes
                .iter()
                .find(|q| q.pid == parent)?
                .command
                .as_deref()
        });
        command.map_or(parent.to_string(), |name| format!("{parent} {name}"))
    });
    identity.entry("parent", parent);
    if let Some(d) = details {
        identity.entry("executable", d.executable.clone());
        identity.entry("working dir", d.working_dir.clone());
        identity.entry("cgroup", d.cgroup.clone());
    }
    sections.push(identity);

    let mut resources = Section::new("Resource usage");
    resources.entry(
        "CPU",
        p.cpus
            .map(|c| format!("{} (100% = one CPU)", format_cpu(c))),
    );
    let percentage = n
        .number("mem.total")
        .filter(|t| *t > 0.0)
        .map(|t| format!(", {} of total", units::percent(p.mem as f64 / t)));
    resources.entry(
        "memory",
        Some(format!(
            "{}{}",
            units::bytes(p.mem as f64),
            percentage.unwrap_or_default()
        )),
    );
    resources.entry(
        "GPU memory",
        usage.and_then(|u| gpu_memory(p, u)).map(units::bytes),
    );
    resources.entry(
        "reads",
        p.read.map(|r| format!("{} from disk", units::rate(r))),
    );
    resources.entry(
        "writes",
        p.written.map(|r| format!("{} to disk", units::rate(r))),
    );
    resources.entry(
        "open files",
        details.and_then(|d| d.open_files).map(|n| n.to_string()),
    );
    resources.entry("threads", p.threads.map(|t| t.to_string()));
    let age = p.age_seconds + (app.now - app.node.updated_at).as_secs_f64();
    resources.entry("sampled", Some(format!("{} ago", units::age(age))));
    sections.push(resources);

    if preview.is_some() {
        let mut full_command = Section::new("Full command line");
        full_command.items.push(Item::Paragraph(
            line.unwrap_or_default().to_string(),
            Style::new(),
        ));
        sections.push(full_command);
    }

    if let Some(error) = app.node.error().filter(|_| usage.is_none()) {
        let mut failure = Section::new("Process");
        failure.items.push(Item::Paragraph(
            error.clone(),
            app.palette.style(Role::Warn),
        ));
        sections = vec![failure];
    }

    let column = width.saturating_sub(2);
    let height = 3 + sections.iter().map(|s| s.height(column)).sum::<u16>();
    let mut page = Buffer::empty(Rect::new(0, 0, width, height));
    let mut painter = Painter {
        buffer: &mut page,
        palette: app.palette,
    };
    let strong = painter.style(Role::Strong);
    let dim = painter.style(Role::Dim);
    let bad = painter.style(Role::Bad);
    let name = p.command.clone().unwrap_or_else(|| "unknown".into());
    painter.spans(
        0,
        0,
        width,
        &[
            (format!(" {name}"), strong),
            (format!("  PID {} on {}", p.pid, n.view.name), dim),
        ],
    );
    let warning = if *removed {
        (
            " Exited or no longer a top process; showing last known values.",
            bad,
        )
    } else {
        ("", dim)
    };
    painter.text(0, 1, width, warning.0, warning.1);
    section::draw(app, n, &sections, &mut painter, 1, 3, column);
    page
}
