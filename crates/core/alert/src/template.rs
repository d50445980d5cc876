//! Go templates: those of Prometheus's alerting rules, and those of Alertmanager's notifications.

mod format;
mod functions;
mod go_time;
mod html;
mod interpreter;
mod methods;
mod notification;
mod parse;
mod rule;
mod run;
#[cfg(test)]
mod tests;
mod value;

pub use notification::{AlertData, Data, Markup, Templates};
pub use rule::{Checked, check, expand};
pub(crate) use rule::{Context, Queries, Samples, expand_with};
pub use run::TemplateError;
