//! Measures frame times and memory use with a large synthetic cluster.
//!
//! Usage: `cargo run --release -p peermon-tui --example frames [NODES]`
//!
//! Reports the median and maximum time to parse the daemon's JSON, prepare the table (on the
//! polling thread in the real UI), apply it and draw several views.

#![allow(clippy::print_stdout)]

#[path = "../tests/fixtures/mod.rs"]
mod fixtures;

use peermon_api::NodeView;
use peermon_model::Instant;
use peermon_tui::{App, Input, Options, PreparedTable};
use ratatui::crossterm::event::{KeyCode, KeyEvent, KeyModifiers};
use ratatui::{Terminal, backend::TestBackend};
use std::time::{Duration, Instant as Clock};

const ROUNDS: u64 = 60;

fn main() -> Result<(), std::num::ParseIntError> {
    let nodes: usize = std::env::args().nth(1).map_or(Ok(2200), |n| n.parse())?;
    println!("{nodes} nodes, {ROUNDS} rounds; median and maximum");

    let text =
        serde_json::to_string(&fixtures::cluster(nodes, 0).nodes).expect("nodes serialise to JSON");
    let mut read = Vec::new();
    for _ in 0..10 {
        let started = Clock::now();
        let views: Vec<NodeView> = serde_json::from_str(&text).expect("JSON round-trips");
        read.push(started.elapsed());
        assert_eq!(views.len(), nodes);
    }
    report(
        &format!("parse {:.1} MB of JSON", text.len() as f64 / 1e6),
        &mut read,
    );
    drop(text);

    let before = resident_mb();
    for (name, columns, rows, keys) in [
        ("list 80x24", 80, 24, ""),
        ("list 200x60", 200, 60, ""),
        ("list 200x60 by CPU", 200, 60, ">>>"),
        ("grouped 120x40", 120, 40, "g"),
        ("map 200x60", 200, 60, "m"),
        ("node 200x60", 200, 60, "\n\n"),
        ("processes 200x60", 200, 60, "\n\n\n"),
    ] {
        let mut app = App::new(
            &Options::default(),
            (columns, rows),
            Instant::from_millis(0),
        )
        .expect("default options are valid");
        let mut terminal =
            Terminal::new(TestBackend::new(columns, rows)).expect("test backend cannot fail");
        let (mut prepare, mut apply, mut draw, mut key) =
            (Vec::new(), Vec::new(), Vec::new(), Vec::new());
        for second in 0..ROUNDS {
            let cluster = fixtures::cluster(nodes, second);
            let now = Instant::from_millis(second * 1000);
            let started = Clock::now();
            let prepared = Box::new(PreparedTable::from(cluster));
            prepare.push(started.elapsed());

            let started = Clock::now();
            app.handle(Input::Table(prepared), now);
            if second > 0 {
                app.handle(Input::Node(Box::new(fixtures::node_stats(48, second))), now);
            }
            apply.push(started.elapsed());

            for key in keys.chars().filter(|_| second == 0) {
                let code = if key == '\n' {
                    KeyCode::Enter
                } else {
                    KeyCode::Char(key)
                };
                app.handle(Input::Key(KeyEvent::new(code, KeyModifiers::NONE)), now);
            }
            // Not timed, because the real UI drops tables on the polling thread.
            drop(app.take_retired());

            let started = Clock::now();
            frame(&mut terminal, &app);
            draw.push(started.elapsed());

            let started = Clock::now();
            app.handle(
                Input::Key(KeyEvent::new(KeyCode::PageDown, KeyModifiers::NONE)),
                now,
            );
            frame(&mut terminal, &app);
            key.push(started.elapsed());
        }

        report(&format!("{name}: prepare table"), &mut prepare);
        report(&format!("{name}: apply table"), &mut apply);
        report(&format!("{name}: draw frame"), &mut draw);
        report(&format!("{name}: key and frame"), &mut key);
    }
    println!(
        "resident {:.1} MB, before the first table {:.1} MB",
        resident_mb(),
        before
    );
    Ok(())
}

fn frame(terminal: &mut Terminal<TestBackend>, app: &App) {
    let draw = |frame: &mut ratatui::Frame<'_>| {
        app.draw(frame.buffer_mut());
    };
    terminal.draw(draw).expect("test backend cannot fail");
}

fn report(label: &str, times: &mut [Duration]) {
    times.sort();
    let ms = |t: Duration| t.as_secs_f64() * 1e3;
    println!(
        "{label:<40} {:>8.2} ms {:>8.2} ms",
        ms(times[times.len() / 2]),
        ms(times[times.len() - 1])
    );
}

/// Returns the resident memory of this process in MB.
fn resident_mb() -> f64 {
    let status = std::fs::read_to_string("/proc/self/status").unwrap_or_default();
    let line = status.lines().find_map(|l| l.strip_prefix("VmRSS:"));
    line.and_then(|l| l.split_whitespace().next()?.parse::<f64>().ok())
        .unwrap_or(f64::NAN)
        / 1e3
}
