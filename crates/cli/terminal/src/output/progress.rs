//! A progress bar on standard error.

use super::Output;
use crate::Failure;
use std::io::IsTerminal;

/// A single-line progress bar that is redrawn in place.
#[derive(Debug)]
pub struct Progress {
    visible: bool,
    enabled: bool,
}

impl Progress {
    /// Creates a bar that is drawn only if `enabled` and standard error is a terminal.
    pub fn new(enabled: bool) -> Progress {
        Progress {
            visible: false,
            enabled: enabled && std::io::stderr().is_terminal(),
        }
    }

    /// Redraws the bar, or hides it once `done` reaches `total`.
    pub fn show(
        &mut self,
        done: usize,
        total: usize,
        label: &str,
        output: &mut Output<'_>,
    ) -> Result<(), Failure> {
        if done >= total {
            return self.hide(output);
        }
        if self.enabled {
            write!(
                output.hints,
                "\r\u{1b}[K{}",
                render(done, total, label, output.screen.width)
            )?;
            output.hints.flush()?;
            self.visible = true;
        }
        Ok(())
    }

    /// Erases the bar. Call this before printing anything else.
    pub fn hide(&mut self, output: &mut Output<'_>) -> Result<(), Failure> {
        if std::mem::take(&mut self.visible) {
            write!(output.hints, "\r\u{1b}[K")?;
            output.hints.flush()?;
        }
        Ok(())
    }
}

const BAR_WIDTH: usize = 20;

/// Renders the bar and counts within `width`, because a wrapped line cannot be redrawn.
fn render(done: usize, total: usize, label: &str, width: Option<usize>) -> String {
    let filled = done * BAR_WIDTH / total.max(1);
    let counts = format!("{done} of {total} {label}");
    let line = format!(
        "{}{} {counts}",
        "█".repeat(filled),
        "·".repeat(BAR_WIDTH - filled)
    );
    match width {
        Some(w) if line.chars().count() < w => line,
        Some(w) => counts.chars().take(w.saturating_sub(1)).collect(),
        None => line,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn bar_fits_the_terminal_width() {
        assert_eq!(
            render(5, 10, "done", Some(80)),
            "██████████·········· 5 of 10 done"
        );
        assert_eq!(render(0, 10, "done", Some(20)), "0 of 10 done");
        assert_eq!(render(9, 10, "done", Some(6)), "9 of ");
        assert_eq!(
            render(0, 0, "done", None),
            "···················· 0 of 0 done"
        );
    }
}
