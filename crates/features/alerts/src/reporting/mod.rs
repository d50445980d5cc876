//! Stage 5: tells receivers and the history about alerts, and runs their actions.
//!
//! | Module | Purpose |
//! | --- | --- |
//! | `delivery` | Sends a message through [`notify`](crate::notify), or runs a command |
//! | `actions` | Limits the commands |
//! | `diagnoses` | Finds the cause of an alert while its message waits |
//! | `journal` | Gives a sender the last log lines of a failed unit |
//! | `links` | Chooses the web UI to which a message links |
//! | `events` | Records what became of each alert |

pub(crate) mod actions;
pub(crate) mod delivery;
pub(crate) mod diagnoses;
pub(crate) mod events;
pub(crate) mod journal;
pub(crate) mod links;
