//! Stage 3: runs the [`Alerter`](peermon_alert::Alerter), and hands its outputs to the next two stages.
//!
//! | Module | Purpose |
//! | --- | --- |
//! | `driver` | Feeds it samples, settings and time |
//! | `service` | Holds it, and carries out its outputs |
//! | `store` | Saves its state |
//! | `deferred_mail` | Sends mail again that was deferred for some of its recipients |
//! | `problems` | Reports the faults of alerting itself |

pub(crate) mod deferred_mail;
pub(crate) mod driver;
pub(crate) mod job_messages;
pub(crate) mod problems;
pub(crate) mod service;
pub(crate) mod store;
