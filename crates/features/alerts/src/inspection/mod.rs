//! Stage 6: answers questions about alerting, and changes nothing.
//!
//! | Module | Purpose |
//! | --- | --- |
//! | `state` | Lists alerts, rules and receivers, and serves other nodes |
//! | `search` | Filters the current alerts |
//! | `why` | Explains the state of a rule's alerts |
//! | `routes` | Shows which routes an alert takes |
//! | `preview` | Tries a rule on stored samples |
//! | `reach` | Checks that senders reach their receivers |
//! | `windows` | Says what a long window, or a gap in it, means for its rule |

pub(crate) mod preview;
pub(crate) mod reach;
pub(crate) mod routes;
pub(crate) mod search;
pub(crate) mod state;
pub(crate) mod why;
pub(crate) mod windows;
