//! Stage 1: checks a change of rules, receivers or silences, and stores it in the cluster settings.
//!
//! | Module | Purpose |
//! | --- | --- |
//! | `edit` | The endpoints |
//! | `receiver` | Changes some fields of a receiver, and keeps its secrets |
//! | `input` | Reads the matchers that users type |
//! | `validate`, `mistakes` | Refuse what is invalid, or cannot do what its author meant |
//! | `warnings`, `unmatched` | Warn of what would have no effect |
//! | `time_zones` | Copies the time zones that the settings name |

pub(crate) mod edit;
pub(crate) mod input;
pub(crate) mod mistakes;
pub(crate) mod receiver;
pub(crate) mod time_zones;
pub(crate) mod unmatched;
pub(crate) mod validate;
pub(crate) mod warnings;
