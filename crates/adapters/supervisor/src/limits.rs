//! Carries resource limits from the machine of a job's client to its node.

use crate::refusal::{Refusal, RefusalKind};
use rustix::process::{Resource, Rlimit, getrlimit};
use serde::{Deserialize, Serialize};

const UNLIMITED: u64 = u64::MAX;

/// The resources by their names in prlimit(1), with the amount that is enough for any job. The
/// defaults of several limits grow with the machine, and such a default must not exclude a smaller node.
const RESOURCES: [(&str, Resource, u64); 15] = [
    ("as", Resource::As, UNLIMITED),
    ("core", Resource::Core, 0),
    ("cpu", Resource::Cpu, UNLIMITED),
    ("data", Resource::Data, UNLIMITED),
    ("fsize", Resource::Fsize, UNLIMITED),
    ("locks", Resource::Locks, UNLIMITED),
    ("memlock", Resource::Memlock, 0),
    ("msgqueue", Resource::Msgqueue, 0),
    ("nice", Resource::Nice, 0),
    ("nofile", Resource::Nofile, 65_536),
    ("nproc", Resource::Nproc, 0),
    ("rss", Resource::Rss, 0),
    ("rtprio", Resource::Rtprio, 0),
    ("sigpending", Resource::Sigpending, 0),
    ("stack", Resource::Stack, UNLIMITED),
];

/// One resource limit. [`u64::MAX`] means none.
#[derive(Clone, Debug, Hash, PartialEq, Eq, Serialize, Deserialize)]
pub struct Limit {
    name: String,
    soft: u64,
    hard: u64,
}

impl Limit {
    /// Returns the limits of the calling process.
    pub fn current() -> Vec<Limit> {
        let read = |(name, resource, _): (&str, _, _)| {
            let limit = getrlimit(resource);
            Limit {
                name: name.into(),
                soft: limit.current.unwrap_or(UNLIMITED),
                hard: limit.maximum.unwrap_or(UNLIMITED),
            }
        };
        RESOURCES.map(read).into()
    }

    /// Returns this limit within the node's `hard` one, or `None` if the job would get less than it
    /// has asked for. Having no limit is the default and not a request, except for the stack.
    fn within(&self, hard: u64, enough: u64) -> Option<Rlimit> {
        let is_request = self.soft != UNLIMITED || self.name == "stack";
        let finite = |amount: u64| Some(amount.min(hard)).filter(|n| *n != UNLIMITED);
        (!is_request || hard >= self.soft.min(enough)).then(|| Rlimit {
            current: finite(self.soft),
            maximum: finite(self.hard),
        })
    }
}

/// Returns the values to set in the job's process.
pub(crate) fn resolve(limits: &[Limit]) -> Result<Vec<(Resource, Rlimit)>, Refusal> {
    let mut resolved = Vec::new();
    for (name, resource, enough) in RESOURCES {
        let Some(limit) = limits.iter().find(|limit| limit.name == name) else {
            continue;
        };
        let hard = getrlimit(resource).maximum.unwrap_or(UNLIMITED);
        let value = limit.within(hard, enough).ok_or_else(|| {
            let reason = format!(
                "its hard limit `{name}` is {hard}, which is below that of the submitting shell; \
                 lower yours with `ulimit`"
            );
            Refusal::new(RefusalKind::Place, reason)
        })?;
        resolved.push((resource, value));
    }
    Ok(resolved)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn node_refuses_only_a_limit_that_the_job_has_asked_for() {
        // The job's soft limit, the node's hard limit, and the soft limit that the job gets.
        let cases = [
            ("nofile", 4096, 8192, Some(4096)),
            ("nofile", 4096, 1024, None),
            ("nofile", 1 << 20, 1 << 19, Some(1 << 19)),
            ("nproc", 2_000_000, 60_000, Some(60_000)),
            ("cpu", UNLIMITED, 3600, Some(3600)),
            ("cpu", 7200, 3600, None),
            ("stack", UNLIMITED, 1 << 26, None),
            ("stack", UNLIMITED, UNLIMITED, Some(UNLIMITED)),
        ];
        for (name, soft, node, expected) in cases {
            let (_, _, enough) = RESOURCES.iter().find(|r| r.0 == name).expect("a resource");
            let limit = Limit {
                name: name.into(),
                soft,
                hard: UNLIMITED,
            };
            let given = limit.within(node, *enough);
            let given = given.map(|limit| limit.current.unwrap_or(UNLIMITED));
            assert_eq!(given, expected, "{limit:?} within {node}");
        }
    }
}
