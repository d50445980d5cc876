//! Alerts and actions in the daemon.
//!
//! This crate connects [`peermon_alert`], which makes the decisions, to the daemon. A rule passes these stages:
//!
//! 1. `editing` checks it, and stores it in the cluster settings.
//! 2. `configuration` reads it on every node.
//! 3. `running` feeds it and the samples to the alerter.
//! 4. `evaluation` runs its queries, and publishes its series.
//! 5. `reporting` sends its alerts, in the formats of `notify`.
//! 6. `inspection` shows users its state.
//!
//! [`api`] has the types of the endpoints, and [`alertmanager`] Alertmanager's API and configuration file.

#![cfg_attr(test, allow(clippy::disallowed_methods))]

pub mod alertmanager;
pub mod api;
mod configuration;
mod editing;
mod evaluation;
mod inspection;
mod notify;
mod reporting;
mod running;

pub use editing::edit::check_size;
pub use editing::input::{InputError, describe_unknown_nodes};
pub use editing::validate::{check_receiver, check_rule, find_misspelling};
pub use evaluation::metrics::ALL as METRICS;
pub use inspection::windows::describe_long_window;
pub use notify::ReceiverError;

use configuration::config;
use editing::{edit, input, receiver, unmatched};
use inspection::{preview, reach, routes, search, state, why, windows};
use peermon_runtime::{Context, Feature};
use running::{deferred_mail, driver, job_messages, service};

/// The alerts feature.
pub const FEATURE: Feature = Feature {
    name: "alerts",
    options: &[config::Config::OPTIONS],
    start,
};

fn start(cx: &Context) {
    let service = service::Service::new(cx);
    let unmatched = unmatched::Unmatched::new(cx);
    state::register(&service, &unmatched);
    windows::register(&service);
    edit::register(cx, &unmatched);
    receiver::register(cx, &unmatched);
    input::register(cx);
    search::register(cx);
    preview::register(cx);
    reach::register(cx);
    why::register(cx);
    routes::register(cx);
    alertmanager::register(&service);
    job_messages::register(&service);
    cx.router.peer_call(cx, reporting::journal::serve);
    cx.supervise("alerts", &service, driver::run);
    cx.supervise("deferred mail", &service.deferred_mail, deferred_mail::run);
}
