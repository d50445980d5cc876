//! peermon's workload as key-value updates, with the same traces, quantisation and deadbands.

use anyhow::{Context, Result};
use peermon_bench::fleet::trace;
use peermon_collector::Source;
use peermon_collector::replay::Replay;
use peermon_model::vitals::VITALS;
use peermon_model::{Instant, Quantiser};
use std::time::Duration;

/// Periods after which a change within the deadband is published anyway, as in peermon.
const STALE_AFTER: u32 = 16;

/// The key of the timestamp. The other keys are slot numbers.
const STAMP: &str = "t";

/// Generates one node's updates, a second at a time.
pub(crate) struct Records {
    replay: Replay,
    second: u64,
    published: Vec<Option<(u8, u32)>>,
}

impl Records {
    /// Creates the workload of peermon daemon `i`.
    pub(crate) fn new(i: usize) -> Result<Records> {
        let spec = trace(i);
        let (name, from) = spec.split_once('@').context("expected TRACE@OFFSET")?;
        let from: u64 = from
            .trim_end_matches('s')
            .parse()
            .context("invalid trace offset")?;
        let replay = Replay::builtin(name).with_context(|| format!("unknown trace {name}"))?;
        Ok(Records {
            replay: replay.starting_at(Duration::from_secs(from)),
            second: 0,
            published: vec![None; VITALS.len()],
        })
    }

    /// Advances one second and returns the changed keys and values. The last pair is a timestamp,
    /// because peermon's rows also carry one.
    pub(crate) fn changes(&mut self) -> Vec<(String, String)> {
        let samples = self.replay.round(Instant::from_millis(self.second * 1000));
        let facts = self.replay.facts();
        self.second += 1;

        let mut changes = Vec::new();
        for (v, published) in VITALS.iter().zip(&mut self.published) {
            let Some(value) = samples.value(v.name) else {
                continue;
            };
            let scale = match v.quantiser {
                Quantiser::FractionOf(fact) => facts.number(fact),
                _ => None,
            };
            let code = v.quantiser.encode(value, scale);

            let changed = published.is_none_or(|(before, age)| {
                code != before && (code.abs_diff(before) >= v.dead_band || age >= STALE_AFTER)
            });
            match published {
                Some((_, age)) if !changed => *age += 1,
                _ => {
                    *published = Some((code, 1));
                    changes.push((format!("{:x}", v.slot.index()), code.to_string()));
                }
            }
        }

        changes.push((STAMP.into(), self.second.to_string()));
        changes
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn updates_are_partial_and_end_with_timestamp() {
        let mut changed = 0;
        let mut keys = 0;
        let nodes = 8;
        let seconds = 60;
        for i in 0..nodes {
            let mut r = Records::new(i).expect("a trace");
            keys += r.changes().len();
            for second in 2..seconds + 2 {
                let changes = r.changes();
                assert_eq!(changes.last(), Some(&(STAMP.into(), second.to_string())));
                changed += changes.len();
            }
        }

        let ratio = changed as f64 / (keys * seconds) as f64;
        assert!((0.15..0.45).contains(&ratio), "{ratio}");
        eprintln!("{ratio:.3} of the values change in a second");
    }
}
