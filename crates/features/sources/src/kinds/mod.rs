//! The kinds of source.

mod apmon;
mod exec;
mod http;
mod nagios;
mod otlp;
mod prometheus;
mod statsd;
mod tcp;
mod textfile;

use crate::source::Kind;

/// All kinds, sorted by name.
#[rustfmt::skip]
pub(crate) const KINDS: &[Kind] = &[
    apmon::KIND,
    exec::KIND,
    http::KIND,
    nagios::KIND,
    otlp::KIND,
    prometheus::KIND,
    statsd::KIND,
    tcp::KIND,
    textfile::KIND,
];
