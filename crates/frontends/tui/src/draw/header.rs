//! The header (cluster totals and connection status) and the footer (key hints).

use super::{Painter, spark};
use crate::app::{App, Page};
use crate::column::COLUMNS;
use crate::list::GroupBy;
use crate::table::{Node, Totals};
use crate::theme::Role;
use crate::units;
use peermon_api::State;
use ratatui::layout::Rect;
use ratatui::style::Style;

/// Returns the symbol of a node and its style. A problem outranks being up.
pub(super) fn node_symbol(app: &App, node: &Node, painter: &Painter<'_>) -> (&'static str, Style) {
    match (node.view.state, app.problems.trouble(node)) {
        (State::Alive, Some(severity)) => ("▲", painter.style(severity.into())),
        (state, _) => (state_symbol(state), painter.palette.state(state)),
    }
}

pub(super) const fn state_symbol(state: State) -> &'static str {
    match state {
        State::Alive => "●",
        State::Suspect => "◐",
        State::Stale => "◌",
        State::Down => "✖",
        State::Left | State::Off => "○",
    }
}

/// Returns spans with the number of nodes in each state. Each span starts with a space.
pub(super) fn state_counts(
    totals: &Totals,
    painter: &Painter<'_>,
    with_labels: bool,
) -> Vec<(String, Style)> {
    let counts = [
        (State::Alive, totals.up, "up"),
        (State::Suspect, totals.suspect, "suspect"),
        (State::Stale, totals.stale, "stale"),
        (State::Down, totals.down, "down"),
        (State::Left, totals.left, "stopped"),
        (State::Off, totals.off, "off"),
    ];
    let shown = counts
        .into_iter()
        .filter(|(s, n, _)| *n > 0 || *s == State::Alive);
    let mut spans = Vec::new();
    for (state, n, label) in shown {
        let label = if with_labels {
            format!(" {label}")
        } else {
            String::new()
        };
        spans.push((
            format!("  {}", state_symbol(state)),
            painter.palette.state(state),
        ));
        spans.push((
            format!(" {n}{label}"),
            painter.style(if state == State::Alive {
                Role::Text
            } else {
                Role::Strong
            }),
        ));
    }
    spans
}

pub(super) fn draw(app: &App, painter: &mut Painter<'_>, area: Rect) {
    if area.height == 0 {
        return;
    }

    let default = Totals::default();
    let totals = app.table.as_ref().map_or(&default, |t| &t.totals);
    let wide = area.width >= super::FULL_HEADER_MIN_WIDTH;
    let all_busy = app.table.as_ref().is_some_and(|t| t.all_busy);
    let (status, is_alert) = connection_status(app, area.width);
    let style = painter.style(if is_alert { Role::Alert } else { Role::Dim });
    let status_width = (super::width(&status) as u16).min(area.width);
    painter.text_right(0, area.y, area.width, &status, style);

    let remaining = area.width.saturating_sub(status_width + 1);
    let mut spans = vec![(
        if wide {
            " peermon".to_string()
        } else {
            String::new()
        },
        painter.style(Role::Accent),
    )];
    let warning = all_busy.then(|| ("  all busy".to_string(), painter.style(Role::Warn)));
    if app.table.is_some() {
        let labelled = state_counts(totals, painter, true);
        let needed: usize = spans
            .iter()
            .chain(&labelled)
            .chain(&warning)
            .map(|(text, _)| super::width(text))
            .sum();
        spans.extend(if needed <= remaining.into() {
            labelled
        } else {
            state_counts(totals, painter, false)
        });
    }
    spans.extend(warning);
    painter.spans(0, area.y, remaining, &spans);
    if app.table.is_none() {
        return;
    }

    if area.height == 2 {
        let bound = if totals.is_lower_bound { "≥" } else { "" };
        let text = format!(
            " cpu {} mem {} load {bound}{} ↓{bound}{} ↑{bound}{}",
            units::short_percent(totals.cpu()),
            units::short_percent(totals.mem()),
            units::short_number(totals.load),
            units::short_vital_rate(totals.rx),
            units::short_vital_rate(totals.tx)
        );
        painter.text(0, area.y + 1, area.width, &text, Style::new());
    }
    if area.height == 3 {
        gauges(totals, painter, area);
        load_and_traffic(totals, painter, area);
    }
}

fn gauges(totals: &Totals, painter: &mut Painter<'_>, area: Rect) {
    let half = area.width / 2;
    let bar = half.saturating_sub(30).clamp(6, 40);
    let dim = painter.style(Role::Dim);
    let strong = painter.style(Role::Strong);
    let y = area.y + 1;

    painter.text(1, y, 3, "CPU", dim);
    spark::gauge(painter, 5, y, bar, totals.cpu(), None);
    painter.text_right(6 + bar, y, 4, &units::short_percent(totals.cpu()), strong);
    painter.text(
        11 + bar,
        y,
        half.saturating_sub(12 + bar),
        &format!("of {} CPUs", units::short_count(totals.threads)),
        dim,
    );

    painter.text(half, y, 3, "MEM", dim);
    let trouble = Role::for_capacity(totals.mem());
    spark::gauge(painter, half + 4, y, bar, totals.mem(), trouble);
    painter.text_right(
        half + 5 + bar,
        y,
        4,
        &units::short_percent(totals.mem()),
        strong,
    );
    let capacity = format!(
        "{} of {}",
        units::bytes(totals.mem_used),
        units::bytes(totals.mem_total)
    );
    painter.text(
        half + 10 + bar,
        y,
        area.width.saturating_sub(half + 10 + bar),
        &capacity,
        dim,
    );
}

fn load_and_traffic(totals: &Totals, painter: &mut Painter<'_>, area: Rect) {
    let dim = painter.style(Role::Dim);
    let text = Style::new();
    let bound = if totals.is_lower_bound { "≥ " } else { "" };
    let mut spans = vec![
        (" load".to_string(), dim),
        (
            format!(" {bound}{:<6}", units::short_number(totals.load)),
            text,
        ),
        ("  net".to_string(), dim),
        (
            format!(" ↓ {bound}{:<9}", units::vital_rate(totals.rx)),
            text,
        ),
        (
            format!(" ↑ {bound}{:<9}", units::vital_rate(totals.tx)),
            text,
        ),
    ];
    if totals.gpus > 0.0 {
        spans.push(("  GPUs".to_string(), dim));
        spans.push((format!(" {}", units::short_count(totals.gpus)), text));
        let names = ["free", "held idle", "failed"];
        for (count, name) in totals.gpu_states.into_iter().zip(names) {
            if count > 0.0 {
                spans.push((format!(", {} {name}", units::short_count(count)), text));
            }
        }
    }
    painter.spans(0, area.y + 2, area.width, &spans);
}

/// Returns the connection status text and whether it is a warning.
fn connection_status(app: &App, width: u16) -> (String, bool) {
    let age = app
        .table
        .as_ref()
        .map(|_| units::short_seconds(app.table_age()));
    if let Some((seconds, _)) = app.outage() {
        let age = age.map_or(String::new(), |a| {
            if width >= super::FULL_HEADER_MIN_WIDTH {
                format!(", data {a} old")
            } else {
                format!(", {a} old")
            }
        });
        return (
            format!(" no response for {}{age} ", units::short_seconds(seconds)),
            true,
        );
    }

    let Some(age) = age else {
        return (String::new(), false);
    };
    if app.connection.is_paused() {
        return (format!(" paused, data {age} old "), false);
    }
    if width < super::FULL_HEADER_MIN_WIDTH {
        return (format!(" {age:>4} "), false);
    }

    let daemon = app
        .table
        .as_ref()
        .and_then(|t| t.nodes.iter().find(|n| n.view.this))
        .map_or(app.connection.endpoint(), |n| &n.view.name);
    if app.non_interactive {
        return (format!("via {daemon} "), false);
    }
    let interval = app.refresh_interval().as_secs_f64();
    (
        format!("via {daemon} every {interval} s, {age:>4} old "),
        false,
    )
}

/// Draws the placeholder shown until the first table arrives.
pub(super) fn waiting(app: &App, painter: &mut Painter<'_>, area: Rect) {
    let message = match app.outage() {
        Some((_, Some((error, _)))) => error.to_string(),
        _ => format!("Waiting for {} ...", app.connection.endpoint()),
    };
    let style = painter.style(Role::Dim);
    for (i, line) in wrap(&message, area.width.saturating_sub(2) as usize)
        .iter()
        .enumerate()
    {
        painter.text(
            1,
            area.y + i as u16,
            area.width.saturating_sub(1),
            line,
            style,
        );
    }
}

/// Wraps `text` at whitespace, splitting words that are longer than a line.
pub(super) fn wrap(text: &str, max_width: usize) -> Vec<String> {
    let max_width = max_width.max(2);
    let mut lines: Vec<String> = Vec::new();
    let mut line = String::new();
    for word in text.split_whitespace() {
        if !line.is_empty() && super::width(&line) + 1 + super::width(word) > max_width {
            lines.push(std::mem::take(&mut line));
        } else if !line.is_empty() {
            line.push(' ');
        }
        if super::width(&line) + super::width(word) <= max_width {
            line.push_str(word);
            continue;
        }
        for c in word.chars() {
            if super::width(&line) + 2 > max_width {
                lines.push(std::mem::take(&mut line));
            }
            line.push(c);
        }
    }
    lines.push(line);
    lines
}

pub(super) fn footer(app: &App, painter: &mut Painter<'_>, area: Rect) {
    if area.height == 0 {
        return;
    }

    if let Some((_, failure)) = app.outage() {
        let text = match failure {
            Some((_, retry_in)) if app.table.is_none() => format!(" Retrying in {retry_in:.0} s."),
            Some((error, retry_in)) => format!(" Retrying in {retry_in:.0} s: {error}"),
            None => " The daemon is not responding. It may be suspended or overloaded.".to_string(),
        };
        let style = painter.style(Role::Bad);
        painter.text(0, area.y, area.width, &text, style);
        return;
    }

    let dim = painter.style(Role::Dim);
    let accent = painter.style(Role::Accent);
    let mut used = 0;
    let summary = view_summary(app);
    if !summary.is_empty() {
        used = painter.text(0, area.y, area.width, &format!(" {summary} "), accent);
    }

    let keys: &[(&str, &str)] = match app.page {
        Page::Node(..) => &[
            ("Esc", "back"),
            ("⏎", "processes"),
            ("H", "history"),
            ("←→", "prev/next"),
            ("↑↓", "scroll"),
            ("?", "help"),
            ("q", "quit"),
            ("a", "silence"),
            ("d", "drain"),
        ],
        Page::Processes(_) => &[
            ("Esc", "back"),
            ("⏎", "process"),
            ("↑↓", "move"),
            ("←→", "sort"),
            ("S", "reverse"),
            ("?", "help"),
            ("q", "quit"),
        ],
        Page::Process(..) => &[
            ("Esc", "back"),
            ("←→", "prev/next"),
            ("↑↓", "scroll"),
            ("?", "help"),
            ("q", "quit"),
        ],
        Page::Map => &[
            ("?", "help"),
            ("q", "quit"),
            ("m", "list"),
            ("⏎", "node"),
            ("c", "colour"),
            ("s", "sort"),
            ("/", "filter"),
            ("g", "group"),
        ],
        Page::List => &[
            ("?", "help"),
            ("q", "quit"),
            ("⏎", "node"),
            ("s", "sort"),
            ("/", "filter"),
            ("g", "group"),
            ("m", "map"),
            ("a", "silence"),
            ("d", "drain"),
            ("c", "columns"),
            ("t", "theme"),
            ("space", "pause"),
        ],
    };

    for (key, action) in keys {
        if used + super::width(key) as u16 + super::width(action) as u16 + 3 > area.width {
            break;
        }
        used += painter.text(used, area.y, area.width, &format!(" {key}"), accent);
        used += painter.text(used, area.y, area.width - used, &format!(" {action}"), dim) + 1;
    }
}

/// Describes the active filter, grouping and sort order.
fn view_summary(app: &App) -> String {
    let Some(table) = &app.table else {
        return String::new();
    };
    let mut parts = Vec::new();
    if let Some(filter) = &app.list.filter {
        let table_age = app.table_age();
        let matching = table
            .nodes
            .iter()
            .filter(|n| filter.matches(n, table_age))
            .count();
        parts.push(format!(
            "{matching} of {} match {}",
            table.nodes.len(),
            filter.text
        ));
    }
    match app.list.group_by() {
        GroupBy::None => {}
        GroupBy::Zone => parts.push("by zone".into()),
        GroupBy::Label(key) => parts.push(format!("by {key}")),
    }
    if app.page == Page::Map {
        parts.push(format!("sorted by {}", COLUMNS[app.list.sort].name));
    }
    if app.page.node().is_some() {
        parts.clear();
    }
    parts.join(" · ")
}
