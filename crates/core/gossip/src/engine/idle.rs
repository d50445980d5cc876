//! Lets a node of a small cluster sleep from the end of one wave to the start of the next.
//!
//! A wave is *complete* when every live member's row and a packet of every ring neighbour have
//! arrived. Its checks would then find nothing, so they set no timer. Each input first skips the
//! checks that have passed, and then reviews the wave, so that a new member gets the remaining ones.

use super::Engine;
use crate::config::consts;
use crate::members::Member;
use crate::time::Version;
use peermon_model::Instant;
use std::time::Duration;

/// The most members of a small cluster. In a larger one, datagrams cause most wake-ups, and it
/// would cost too much to look at every member after each.
const SMALL_CLUSTER_MAX: usize = 64;

impl Engine {
    /// Returns whether the rows of all live members had arrived by the latest input. It is always
    /// `false` with several zones or in a large cluster.
    pub fn is_wave_complete(&self) -> bool {
        self.cx.waves.is_complete()
    }

    /// Returns the time of the next sample, if work that repeats after whole seconds and is due at
    /// `due` should move there. The move is less than half a second, and is needed only once.
    ///
    /// Nothing moves in a large cluster, whose nodes would all do the work at the same instant.
    pub fn sample_near(&self, due: Instant) -> Option<Instant> {
        let (period, second) = (self.cx.config.period, Duration::from_secs(1));
        let (shorter, longer) = (period.min(second), period.max(second));
        let stays_in_step = longer.as_nanos().is_multiple_of(shorter.as_nanos());
        let sample = self.cx.waves.next_sample();
        let distance = (sample - due).max(due - sample);
        (stays_in_step && distance < shorter / 2 && self.is_small()).then_some(sample)
    }

    /// Passes over the checks that became due while the wave was complete.
    pub(super) fn skip_needless_checks(&mut self, now: Instant) {
        let cx = &mut self.cx;
        while cx.waves.is_complete()
            && let Some(stage) = cx.waves.due_check(now)
        {
            cx.waves
                .schedule_check(stage + 1, cx.wave_start(now), cx.period());
        }
    }

    /// Decides whether the wave is complete.
    pub(super) fn review_wave(&mut self, now: Instant) {
        let is_complete = self.is_small() && self.has_heard_everyone(now);
        if is_complete && !self.is_wave_complete() {
            // No further row will be sent that an acknowledgement could share a packet with.
            for link in self.cx.links.iter_mut().filter(|link| !link.has_work()) {
                link.recovery_mut().hasten_ack(now);
            }
            let sample = self.cx.waves.next_sample();
            let are_all_up = self.members_up() == self.cx.members.len();
            if are_all_up && sample <= now + Duration::from_secs(1) {
                self.joiner.postpone_reconnect(now, sample);
            }
        }
        self.cx.waves.set_complete(is_complete);
    }

    fn is_small(&self) -> bool {
        self.cx.members.len() <= SMALL_CLUSTER_MAX && !self.cx.zones.has_remote()
    }

    fn has_heard_everyone(&self, now: Instant) -> bool {
        let cx = &self.cx;
        let since = cx.wave_start(now).before(consts::SILENT_SLACK);
        let has_row = |member: &Member| {
            member.version() != Version::NONE
                && member.version().age(cx.clock.at(now)) <= now - since
                && member.last_heard() >= since
        };
        let mut neighbours = cx.links.iter().filter(|link| link.is_monitored());
        cx.clock.is_locked()
            && cx.members.iter().all(|(_, m)| !m.is_up() || has_row(m))
            && neighbours.all(|link| link.liveness().last_heard() >= since)
    }
}

#[cfg(test)]
mod tests {
    use crate::testing::{TestCluster, secs};
    use std::time::Duration;

    /// Returns three nodes, at the moment when the first completes a wave.
    fn after_wave() -> TestCluster {
        let mut cluster = TestCluster::new(&["a"; 3]);
        cluster.run(secs(3));
        for is_complete in [false, true] {
            cluster.run_until(secs(2), "the next wave", |c| {
                c.engine(0).is_wave_complete() == is_complete
            });
        }
        cluster
    }

    #[test]
    fn checks_set_a_timer_only_while_a_row_is_missing() {
        let mut cluster = after_wave();
        let pause = |c: &TestCluster| c.engine(0).cx.waves.deadline() - c.now;
        assert!(pause(&cluster) > Duration::from_millis(900));

        cluster.engines[2] = None;
        cluster.run(secs(1));
        assert!(!cluster.engine(0).is_wave_complete());
        assert!(pause(&cluster) <= Duration::from_millis(150));
    }

    #[test]
    fn idle_node_has_no_timer_before_the_next_wave() {
        let mut cluster = after_wave();
        cluster.run(Duration::from_millis(30));
        for engine in cluster.running() {
            assert_eq!(engine.deadline(), engine.cx.waves.next_sample());
        }
    }

    #[test]
    fn silent_neighbour_keeps_the_checks_although_its_row_arrives() {
        let mut cluster = after_wave();
        cluster.blocked = vec![(2, 0)];
        cluster.run(secs(3));
        for _ in 0..100 {
            cluster.run(Duration::from_millis(10));
            assert!(!cluster.engine(0).is_wave_complete());
        }
    }
}
