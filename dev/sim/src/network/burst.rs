//! Correlated packet loss: each path alternates between a good and a bad state.

use crate::Rng;
use peermon_model::Instant;
use std::collections::BTreeMap;
use std::time::Duration;

/// Parameters of a Gilbert-Elliott loss model (Gilbert 1960, Elliott 1963).
///
/// State durations are exponential in time rather than counted in packets, because gossip traffic
/// is bursty.
#[derive(Clone, Copy, PartialEq, Debug)]
pub struct BurstLoss {
    /// Mean duration of the good state.
    pub good: Duration,
    /// Mean duration of the bad state.
    pub bad: Duration,
    /// Loss probability in the good state.
    pub loss_good: f64,
    /// Loss probability in the bad state.
    pub loss_bad: f64,
    /// The traffic that shares a state.
    pub scope: BurstScope,
}

/// The traffic affected by one burst of loss.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum BurstScope {
    /// One direction between two hosts.
    Pair,
    /// All traffic to and from one host.
    Host,
}

impl BurstLoss {
    /// Returns the long-run loss ratio of a path. For [`BurstScope::Host`], both ends contribute.
    pub fn mean_loss(&self) -> f64 {
        let bad = self.bad.as_secs_f64() / (self.good + self.bad).as_secs_f64();
        let loss = bad * self.loss_bad + (1.0 - bad) * self.loss_good;
        match self.scope {
            BurstScope::Pair => loss,
            BurstScope::Host => 1.0 - (1.0 - loss) * (1.0 - loss),
        }
    }
}

#[derive(Clone, Copy, Debug)]
struct State {
    bad: bool,
    until: Instant,
}

/// The state of each path, initialised on first use.
#[derive(Clone, Debug, Default)]
pub(super) struct GilbertElliott(BTreeMap<(u32, u32), State>);

/// After this many idle cycles, a path's state is drawn afresh instead of being stepped forward.
const RESAMPLE_CYCLES: u32 = 16;

impl GilbertElliott {
    /// Returns `true` if a datagram sent at `now` is lost.
    pub(super) fn should_drop(
        &mut self,
        burst: &BurstLoss,
        rng: &mut Rng,
        now: Instant,
        from: usize,
        to: usize,
    ) -> bool {
        let from = from as u32;
        let to = to as u32;
        match burst.scope {
            BurstScope::Pair => self.drops_on(burst, rng, now, (from, to)),
            BurstScope::Host => {
                self.drops_on(burst, rng, now, (from, from))
                    || self.drops_on(burst, rng, now, (to, to))
            }
        }
    }

    fn drops_on(
        &mut self,
        burst: &BurstLoss,
        rng: &mut Rng,
        now: Instant,
        path: (u32, u32),
    ) -> bool {
        let cycle = burst.good + burst.bad;
        let state = self.0.entry(path).or_insert(State {
            bad: false,
            until: Instant::ZERO,
        });
        if now > state.until + cycle * RESAMPLE_CYCLES || state.until == Instant::ZERO {
            state.bad = rng.random_bool(burst.bad.as_secs_f64() / cycle.as_secs_f64());
            state.until = now + state_duration(burst, state.bad, rng);
        }
        while state.until <= now {
            state.bad = !state.bad;
            state.until += state_duration(burst, state.bad, rng);
        }

        let loss = if state.bad {
            burst.loss_bad
        } else {
            burst.loss_good
        };
        rng.random_bool(loss)
    }

    pub(super) fn reset(&mut self) {
        self.0.clear();
    }
}

/// Draws the duration of a state. It is always positive, so that time advances even with a zero
/// mean.
fn state_duration(burst: &BurstLoss, bad: bool, rng: &mut Rng) -> Duration {
    let mean = if bad { burst.bad } else { burst.good };
    Duration::from_secs_f64(rng.exponential(mean.as_secs_f64())).max(Duration::from_micros(1))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn losses_are_correlated_and_match_the_mean() {
        for scope in [BurstScope::Pair, BurstScope::Host] {
            let good = Duration::from_millis(900);
            let bad = Duration::from_millis(100);
            let burst = BurstLoss {
                good,
                bad,
                loss_good: 0.0,
                loss_bad: 0.9,
                scope,
            };
            let mut model = GilbertElliott::default();
            let mut rng = Rng::new(5);
            let lost: Vec<bool> = (0..400_000u64)
                .map(|i| model.should_drop(&burst, &mut rng, Instant::from_millis(5 * i), 1, 2))
                .collect();
            let ratio = lost.iter().filter(|l| **l).count() as f64 / lost.len() as f64;
            assert!(
                (ratio - burst.mean_loss()).abs() < 0.01,
                "{scope:?}: {ratio} for {}",
                burst.mean_loss()
            );

            let after_a_loss = lost
                .windows(2)
                .filter(|w| w[0])
                .map(|w| f64::from(u8::from(w[1])));
            let (n, sum) = after_a_loss.fold((0.0, 0.0), |(n, s), l| (n + 1.0, s + l));
            assert!(
                sum / n > 0.75,
                "probability of a loss after a loss: {}",
                sum / n
            );
        }
    }
}
