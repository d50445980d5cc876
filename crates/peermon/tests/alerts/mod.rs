//! Alerts on real daemons, with real mail and Alertmanager servers.

mod actions;
mod bundle;
mod defaults;
mod delivery;
mod dialect;
pub(crate) mod fixture;
mod import;
mod jobs;
mod prometheus;
mod receivers;
mod routing;
mod rules;
mod services;
mod silence_api;
mod templates;
mod under_attack;
mod web;
