//! Opens and ends episodes.
//!
//! This stage takes the alerts of this node's rules, and writes their episodes to the log.
//!
//! | Module | Decides |
//! | --- | --- |
//! | `opening` | When this node's episodes begin and end |
//! | `posted` | Which alerts of other programs fire |
//! | `closing`, `orphans` | When an episode ends whose origin cannot say so |
//! | `review` | Whether an episode that a minority has recorded is real |
//! | `blackout` | Which episodes stay open after all nodes were down |
//! | `retention` | When an episode leaves the log |

pub(crate) mod blackout;
pub(crate) mod closing;
pub(crate) mod opening;
mod orphans;
pub mod posted;
pub(crate) mod retention;
pub(crate) mod review;
