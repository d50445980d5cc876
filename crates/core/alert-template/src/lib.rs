//! Go templates: those of Prometheus's alerting rules, and those of Alertmanager's notifications.

mod format;
mod functions;
mod go_time;
mod html;
mod interpreter;
mod markup;
mod methods;
mod notification;
mod parse;
mod reason;
mod rule;
mod run;
#[cfg(test)]
mod tests;
mod value;
mod zone;

pub use markup::Markup;
pub use notification::{AlertData, Data, Templates};
pub use rule::{Checked, check, expand};
pub use rule::{Context, Queries, Samples, expand_with};
pub use run::TemplateError;

pub use reason::Reason;
pub use zone::{Zone, ZoneOffset};
