//! Lets periodic work share the wake-up of the collectors' round.

use std::time::Duration;
use tokio::sync::watch;
use tokio::time::{Instant, sleep_until};

/// A round that comes this much before work is due counts as on time.
const EARLY: Duration = Duration::from_millis(100);
/// How long work that is due waits for a round. Each wait brings it closer to the rounds' phase.
const LATE: Duration = Duration::from_millis(300);
/// If rounds are further apart than this, work does not wait for them.
const ROUND_INTERVAL_MAX: Duration = Duration::from_millis(1_200);

/// The times of the rounds.
#[derive(Clone, Debug, Default)]
pub struct Rounds(watch::Sender<Option<Instant>>);

/// A timer that fires together with a round whenever it can.
#[derive(Debug)]
pub struct Ticker {
    rounds: watch::Receiver<Option<Instant>>,
    interval: Duration,
    due: Instant,
}

impl Rounds {
    /// Announces a round. The agent calls this when it has published the samples.
    pub fn announce(&self) {
        self.0.send_replace(Some(Instant::now()));
    }

    /// Returns a timer whose first tick is one `interval` from now.
    pub fn ticker(&self, interval: Duration) -> Ticker {
        Ticker {
            rounds: self.0.subscribe(),
            interval,
            due: Instant::now() + interval,
        }
    }
}

impl Ticker {
    /// Waits for the next tick, which is up to 100 ms early or 300 ms late. It is cancel-safe.
    pub async fn tick(&mut self) {
        loop {
            let last = *self.rounds.borrow_and_update();
            if last.is_some_and(|last| last + EARLY >= self.due) {
                break;
            }
            let expects_round = last.is_some_and(|last| last.elapsed() < ROUND_INTERVAL_MAX);
            tokio::select! {
                Ok(()) = self.rounds.changed() => {}
                () = sleep_until(self.due + LATE * u32::from(expects_round)) => break,
            }
        }
        self.due = Instant::now() + self.interval;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn ticks_join_the_rounds_and_go_on_without_them() {
        let start = Instant::now();
        let rounds = Rounds::default();
        let mut ticker = rounds.ticker(Duration::from_secs(2));
        tokio::spawn(async move {
            for second in 0..7 {
                sleep_until(start + Duration::from_millis(500 + 1000 * second)).await;
                rounds.announce();
            }
        });

        let mut times = Vec::new();
        for _ in 0..5 {
            ticker.tick().await;
            times.push(start.elapsed().as_millis());
        }
        assert_eq!(times, [2300, 4500, 6500, 8800, 10_800]);
    }
}
