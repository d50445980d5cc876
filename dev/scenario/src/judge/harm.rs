//! Tells harm from the differences that are best effort.

use serde::{Deserialize, Serialize};
use std::fmt;

/// What must not happen within the failure budget.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Harm {
    /// A crash or a hang.
    Crash,
    /// Stored data is lost.
    LostData,
    /// A scraped, pushed or host sample is wrong in an answer, or missing from it without a warning.
    WrongAnswer,
    /// A condition lasts, and neither it nor a fault of monitoring is paged.
    LostPage,
    /// A page is for a condition that never held, or that was muted throughout.
    FalsePage,
    /// A resolution is false, or never arrives.
    WrongResolution,
}

impl Harm {
    /// Returns the harm that a failure of `check` does, unless the check itself finds it harmless.
    pub(super) fn of(check: &str) -> Option<Harm> {
        Some(match check {
            "error" => Harm::Crash,
            "lost-sample" => Harm::LostData,
            "value" | "missing-series" | "extra-series" | "missing-scrape" | "extra-scrape"
            | "wrong-scrape" | "missing-sample" | "false-sample" | "sample-value"
            | "silent-gap" | "nodes-disagree" => Harm::WrongAnswer,
            "lost-page" | "silent-problem" | "silent-node" | "silent-receiver" => Harm::LostPage,
            "false-message" | "invented-message" | "muted-message" => Harm::FalsePage,
            "false-resolution" | "lost-resolution" | "never-resolved" => Harm::WrongResolution,
            _ => return None,
        })
    }
}

impl fmt::Display for Harm {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Harm::Crash => "a crash or a hang",
            Harm::LostData => "lost data",
            Harm::WrongAnswer => "a wrong answer",
            Harm::LostPage => "a lost page",
            Harm::FalsePage => "a false page",
            Harm::WrongResolution => "a false or lost resolution",
        })
    }
}
