//! The HTTP client and command runner that other adapters share.

#![cfg_attr(test, allow(clippy::disallowed_methods))]

// The macros of `config` name this crate in attributes, which cannot use `$crate`.
extern crate self as peermon_outbound;

pub mod command;
pub mod config;
pub mod connection;
pub mod http;
pub mod paths;
pub mod secret;
pub mod tls;
mod token_cache;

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

/// Returns whether a host name or address, as it is written, means the machine that uses it.
///
/// ```
/// use peermon_outbound::is_loopback;
///
/// assert!(["LocalHost.", "app.localhost", "127.0.1.1", "[::1]", "0.0.0.0"].into_iter().all(is_loopback));
/// assert!(!["localhost2", "localhost.example.org", "10.0.0.1", ""].into_iter().any(is_loopback));
/// ```
pub fn is_loopback(host: &str) -> bool {
    let host = host.trim_matches(['[', ']', '.']).to_ascii_lowercase();
    match host.parse::<std::net::IpAddr>() {
        Ok(ip) => ip.to_canonical().is_loopback() || ip.is_unspecified(),
        // RFC 6761, section 6.3, and the names in the hosts files of distributions.
        Err(_) => {
            host.ends_with(".localhost")
                || ["localhost", "localhost.localdomain", "ip6-localhost"].contains(&&*host)
        }
    }
}

/// Returns the host of a URL, or of an address with or without a port.
pub fn host_in(text: &str) -> Option<String> {
    let url = match text.contains("://") {
        true => url::Url::parse(text),
        false => url::Url::parse(&format!("http://{text}")),
    };
    Some(url.ok()?.host_str()?.into())
}

/// Returns the start of another program's message on one line.
fn excerpt(bytes: &[u8]) -> String {
    let text = String::from_utf8_lossy(&bytes[..bytes.len().min(300)]);
    text.trim().replace(char::is_control, " ")
}
