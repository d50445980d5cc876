//! Test fixtures for commands: a fake service and snapshot assertions.

use crate::output::Screen;

pub(crate) use peermon_testbed::fake::FakeService;

/// Returns a colourless terminal that is `width` columns wide.
pub(crate) fn terminal(width: usize) -> Screen {
    Screen {
        terminal: true,
        width: Some(width),
        colour: false,
    }
}

/// Compares `actual` with `src/snapshots/NAME.snap`. Set `INSTA_UPDATE=always` to accept changes.
pub(crate) fn check_text(name: &str, actual: &str) {
    insta::with_settings!({ prepend_module_to_snapshot => false, omit_expression => true }, {
        insta::assert_snapshot!(name, actual);
    });
}
