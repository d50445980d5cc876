//! Stage 5: tells receivers and the history about alerts, and runs their actions.
//!
//! | Module | Purpose |
//! | --- | --- |
//! | `delivery` | Sends a message through [`notify`](crate::notify), or runs a command |
//! | `actions` | Limits the commands |
//! | `links` | Chooses the web UI to which a message links |
//! | `events` | Records what became of each alert |

pub(crate) mod actions;
pub(crate) mod delivery;
pub(crate) mod events;
pub(crate) mod links;
