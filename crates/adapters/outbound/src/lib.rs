//! The HTTP client and command runner that other adapters share.

#![cfg_attr(test, allow(clippy::disallowed_methods))]

// The macros of `config` name this crate in attributes, which cannot use `$crate`.
extern crate self as peermon_outbound;

pub mod command;
pub mod config;
pub mod connection;
pub mod http;
pub mod secret;
pub mod tls;

/// Formats an error with those of its causes that it does not already mention.
pub fn describe(error: &dyn std::error::Error) -> String {
    let mut text = error.to_string();
    for cause in std::iter::successors(error.source(), |cause| cause.source()) {
        let cause = cause.to_string();
        if !text.contains(&cause) {
            text = format!("{text}: {cause}");
        }
    }
    if error.source().is_some_and(tls::is_unsupported) {
        text += tls::UNSUPPORTED;
    }
    text
}

/// Returns the start of another program's message on one line.
fn excerpt(bytes: &[u8]) -> String {
    let text = String::from_utf8_lossy(&bytes[..bytes.len().min(300)]);
    text.trim().replace(char::is_control, " ")
}
