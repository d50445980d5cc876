//! The targets screen: polled devices and hosts, and the ports of one of them.

use peermon_api::{Connection, ConnectionExt};
use peermon_targets::{ListTargets, TargetList, TargetView};
use ratatui::crossterm::event::KeyCode;
use std::time::Duration;

pub(crate) const REFRESH_INTERVAL: Duration = Duration::from_secs(3);

/// The answer to a request of the targets screen.
#[derive(Clone, PartialEq, Debug)]
pub struct TargetData {
    /// The target that was requested, or `None` for all.
    pub name: Option<String>,
    /// The targets, or an error message.
    pub list: Result<TargetList, String>,
}

/// The state of the targets screen.
#[derive(Clone, Default, PartialEq, Debug)]
pub(crate) struct Targets {
    /// The target whose ports are shown.
    pub(crate) open: Option<String>,
    pub(crate) data: Option<Result<TargetList, String>>,
    /// The index of the selected target.
    pub(crate) cursor: usize,
    /// The index of the selected port.
    pub(crate) port: usize,
}

impl Targets {
    pub(crate) fn views(&self) -> &[TargetView] {
        match &self.data {
            Some(Ok(list)) => &list.targets,
            _ => &[],
        }
    }

    /// Handles a key, and returns whether the request has changed.
    pub(crate) fn handle_key(&mut self, key: KeyCode, page: usize) -> bool {
        let (count, cursor) = match self.open {
            Some(_) => (
                self.views().iter().map(|v| v.ports.len()).sum(),
                &mut self.port,
            ),
            None => (self.views().len(), &mut self.cursor),
        };
        *cursor = match key {
            KeyCode::Up | KeyCode::Char('k') => cursor.saturating_sub(1),
            KeyCode::Down | KeyCode::Char('j') => *cursor + 1,
            KeyCode::PageUp => cursor.saturating_sub(page),
            KeyCode::PageDown => *cursor + page,
            KeyCode::Home => 0,
            KeyCode::End | KeyCode::Char('G') => count,
            _ => *cursor,
        }
        .min(count.saturating_sub(1));

        match (key, &self.open, self.views().get(self.cursor)) {
            (KeyCode::Enter, None, Some(view)) => self.open = Some(view.name.clone()),
            (KeyCode::Esc, Some(_), _) => self.open = None,
            _ => return false,
        }
        self.data = None;
        self.port = 0;
        true
    }

    /// Shows an answer, unless it belongs to an earlier request.
    pub(crate) fn update(&mut self, data: TargetData) {
        if data.name == self.open {
            self.data = Some(data.list);
        }
    }
}

pub(crate) fn fetch(daemon: &dyn Connection, name: Option<String>) -> TargetData {
    let request = ListTargets::named(name);
    TargetData {
        list: daemon.call(&request).map_err(|error| error.to_string()),
        name: request.name,
    }
}
