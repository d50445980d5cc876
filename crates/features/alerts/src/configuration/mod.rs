//! Stage 2: reads what applies to this node.
//!
//! | Module | Purpose |
//! | --- | --- |
//! | `settings` | Reads the cluster settings |
//! | `config` | Reads the local configuration |
//! | `senders` | Lists the nodes that may send to a receiver |

pub(crate) mod config;
pub(crate) mod senders;
pub(crate) mod settings;
