//! Snapshot and interaction tests that drive the UI with synthetic input.

mod actions;
mod fixtures;
mod input;
mod properties;
mod views;

use insta::assert_snapshot;
use peermon_api::problems::{self, ProblemList};
use peermon_api::{Alert, AlertSeverity, AlertState, Error};
use peermon_model::{Instant, Timestamp};
use peermon_targets::{TargetList, TargetPort, TargetView};
use peermon_tui::{
    Action, App, Backfill, ClusterState, ColourDepth, Effect, HistorySeries, Input, NodeStats,
    Options, PreparedTable, ProcessDetails, RawHistory, TargetData,
};
use ratatui::Terminal;
use ratatui::backend::TestBackend;
use ratatui::crossterm::event::{
    KeyCode, KeyEvent, KeyModifiers, MouseButton, MouseEvent, MouseEventKind,
};
use ratatui::style::{Color, Modifier};
use std::time::Duration;

/// Seconds of updates fed to the UI before a test starts, to fill the sparklines.
const WARMUP_SECONDS: u64 = 40;

struct Harness {
    app: App,
    now: u64,
    terminal: Terminal<TestBackend>,
}

impl Harness {
    fn empty(options: &Options, (columns, rows): (u16, u16)) -> Harness {
        let app =
            App::new(options, (columns, rows), Instant::from_millis(0)).expect("options are valid");
        let terminal =
            Terminal::new(TestBackend::new(columns, rows)).expect("test backend cannot fail");
        Harness {
            app,
            now: 0,
            terminal,
        }
    }

    fn with_cluster(nodes: usize, options: &Options, size: (u16, u16)) -> Harness {
        let mut ui = Harness::empty(options, size);
        for second in 0..WARMUP_SECONDS {
            ui.now = second * 1000;
            ui.send(Input::Table(Box::new(
                fixtures::cluster(nodes, second).into(),
            )));
        }
        ui
    }

    /// Creates a UI that shows the page of the daemon's own node.
    fn on_local_node(processes: u32, size: (u16, u16)) -> Harness {
        let mut ui = Harness::with_cluster(12, &Options::default(), size);
        ui.press("home enter");
        ui.send(Input::Node(Box::new(fixtures::node_stats(
            processes,
            WARMUP_SECONDS,
        ))));
        ui
    }

    /// Moves from the local node's page to that of node-7. Returns its details without sending them.
    fn open_remote_node(&mut self) -> NodeStats {
        self.press(&"right ".repeat(6));
        let id = fixtures::cluster(12, 0).nodes.remove(7).id;
        let effect = std::iter::from_fn(|| self.app.poll_effect()).last();
        assert_eq!(effect, Some(Effect::PollNode(Some(id.clone()))));

        let mut stats = fixtures::node_stats(8, WARMUP_SECONDS);
        let health = stats.health.as_mut().expect("fixture has probes");
        stats.peer = health.peers.extract_if(.., |p| p.id == id).next();
        NodeStats { id, ..stats }
    }

    fn send(&mut self, input: Input) -> bool {
        self.app.handle(input, Instant::from_millis(self.now))
    }

    fn advance(&mut self, ms: u64) {
        self.now += ms;
        self.send(Input::Tick);
    }

    fn key(&mut self, code: KeyCode, modifiers: KeyModifiers) {
        self.send(Input::Key(KeyEvent::new(code, modifiers)));
    }

    /// Presses the keys named in `keys`. Text in double quotes is typed literally.
    fn press(&mut self, keys: &str) {
        for (i, part) in keys.split('"').enumerate() {
            if i % 2 == 1 {
                part.chars()
                    .for_each(|c| self.key(KeyCode::Char(c), KeyModifiers::NONE));
                continue;
            }
            for word in part.split_whitespace() {
                let code = match word {
                    "up" => KeyCode::Up,
                    "down" => KeyCode::Down,
                    "left" => KeyCode::Left,
                    "right" => KeyCode::Right,
                    "pgup" => KeyCode::PageUp,
                    "pgdn" => KeyCode::PageDown,
                    "home" => KeyCode::Home,
                    "end" => KeyCode::End,
                    "enter" => KeyCode::Enter,
                    "tab" => KeyCode::Tab,
                    "esc" => KeyCode::Esc,
                    "space" => KeyCode::Char(' '),
                    "backspace" => KeyCode::Backspace,
                    word => KeyCode::Char(word.chars().next().expect("key name is not empty")),
                };
                self.key(code, KeyModifiers::NONE);
            }
        }
    }

    fn mouse(&mut self, kind: MouseEventKind, column: u16, row: u16) {
        self.send(Input::Mouse(MouseEvent {
            kind,
            column,
            row,
            modifiers: KeyModifiers::NONE,
        }));
    }

    fn click(&mut self, column: u16, row: u16) {
        self.mouse(MouseEventKind::Down(MouseButton::Left), column, row);
    }

    /// Renders the screen as text. Highlighted lines start with `>` and the others with `|`.
    fn screen(&mut self) -> String {
        let app = &self.app;
        let draw = |frame: &mut ratatui::Frame<'_>| {
            app.draw(frame.buffer_mut());
        };
        self.terminal.draw(draw).expect("test backend cannot fail");
        let buffer = self.terminal.backend().buffer();

        let mut text = String::new();
        for y in 0..buffer.area.height {
            let mut line = String::new();
            let mut x = 0;
            while x < buffer.area.width {
                let symbol = buffer[(x, y)].symbol();
                line.push_str(symbol);
                x += if symbol
                    .chars()
                    .all(|c| c < '\u{1100}' || ('\u{2000}'..'\u{2e80}').contains(&c))
                {
                    1
                } else {
                    2
                };
            }
            let reversed = buffer[(buffer.area.width - 1, y)]
                .modifier
                .contains(Modifier::REVERSED);
            text.push(if reversed { '>' } else { '|' });
            text.push_str(line.trim_end());
            text.push('\n');
        }
        text
    }
}

fn alert(name: &str, node: &str) -> Alert {
    Alert {
        name: name.into(),
        node: node.into(),
        state: AlertState::Firing,
        severity: AlertSeverity::Critical,
        ..Alert::default()
    }
}

/// Returns what a daemon with these nodes and alerts would list.
fn problems_of(nodes: &[peermon_api::NodeView], alerts: &[Alert]) -> Input {
    Input::Problems(ProblemList {
        problems: problems::of_cluster(nodes, &[], alerts, Timestamp(0)),
        warnings: Vec::new(),
    })
}
