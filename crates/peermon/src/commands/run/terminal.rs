//! Hands this process's terminal to a job.

use peermon_supervisor::TerminalSize;
use rustix::termios::{OptionalActions, Termios, tcgetattr, tcgetwinsize, tcsetattr};
use std::io::stdin;

/// While it exists, the terminal passes every key on, such as Ctrl-C.
#[derive(Debug)]
pub(super) struct RawTerminal {
    original: Termios,
    size: TerminalSize,
}

impl RawTerminal {
    /// Returns `None` if standard input is no terminal.
    pub(super) fn enter() -> Option<RawTerminal> {
        let original = tcgetattr(stdin()).ok()?;
        let mut raw = original.clone();
        raw.make_raw();
        tcsetattr(stdin(), OptionalActions::Drain, &raw).ok()?;
        Some(RawTerminal {
            original,
            size: size(),
        })
    }

    /// Returns the terminal's size if it has changed since the last call.
    pub(super) fn new_size(&mut self) -> Option<TerminalSize> {
        let size = size();
        (std::mem::replace(&mut self.size, size) != size).then_some(size)
    }
}

impl Drop for RawTerminal {
    fn drop(&mut self) {
        tcsetattr(stdin(), OptionalActions::Drain, &self.original).ok();
    }
}

/// Returns the size of the terminal, which is zero without one.
pub(super) fn size() -> TerminalSize {
    tcgetwinsize(stdin()).map_or_else(
        |_| TerminalSize::default(),
        |size| TerminalSize {
            rows: size.ws_row,
            columns: size.ws_col,
        },
    )
}
