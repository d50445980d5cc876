//! Stage 4: does the reads and writes of series that rules ask for.
//!
//! | Module | Purpose |
//! | --- | --- |
//! | `reads` | Runs the queries of rules, and fills their windows |
//! | `expansion` | Runs the queries of templates |
//! | `recording` | Publishes recorded series and `ALERTS` |
//! | `metrics` | Publishes series about alerting |

pub(crate) mod expansion;
pub(crate) mod metrics;
pub(crate) mod reads;
pub(crate) mod recording;
