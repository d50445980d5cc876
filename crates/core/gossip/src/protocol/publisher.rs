//! Publishing of the local row by send-on-delta sampling (Miskowicz, 2006): a value changes only
//! when it leaves its deadband.

use crate::config::consts;
use crate::context::Context;
use crate::ids::{LOCAL, LOCAL_ZONE};
use crate::time::Version;
use crate::wire::rows::Row;
use peermon_model::quantity::ABSENT;
use peermon_model::vitals::SLOTS;
use peermon_model::{Instant, Vitals, ZoneSummary};

/// Change thresholds for each vital slot, in quantisation steps.
#[derive(Clone, Copy, Debug)]
pub struct Deadbands {
    /// Minimum change to include in the next row.
    pub publish: [u8; SLOTS],
    /// Minimum change that triggers an early row, or 0 to disable triggered updates.
    pub trigger: [u8; SLOTS],
}

impl Default for Deadbands {
    fn default() -> Self {
        Deadbands {
            publish: [1; SLOTS],
            trigger: [0; SLOTS],
        }
    }
}

/// Publishing state of the local node.
#[derive(Debug)]
pub(crate) struct Publisher {
    /// The latest sample, which may not have been published.
    measured: [u8; SLOTS],
    /// Periods since the published value of each slot changed.
    periods_since_change: [u32; SLOTS],
    deadbands: Deadbands,
    /// The zone summary to attach to the next row.
    summary: Option<ZoneSummary>,
    /// Whether the next row must be sent in full. After a restart or clock step, the versions that
    /// peers hold are not valid delta bases.
    send_full_row: bool,
    rows_published: u32,
    /// The value of `rows_published` at which to flood a row and rebuild the tree.
    explore_at: u32,
}

impl Publisher {
    pub(crate) fn new(deadbands: Deadbands) -> Self {
        Publisher {
            measured: [ABSENT; SLOTS],
            periods_since_change: [0; SLOTS],
            deadbands,
            summary: None,
            send_full_row: true,
            rows_published: 0,
            explore_at: consts::EXPLORE_FIRST,
        }
    }

    pub(crate) fn set_summary(&mut self, summary: ZoneSummary) {
        self.summary = Some(summary);
    }

    pub(crate) fn on_clock_step(&mut self) {
        self.send_full_row = true;
    }

    /// Stores a sample, and returns whether to publish it now.
    pub(crate) fn submit(&mut self, cx: &mut Context, now: Instant, row: &Vitals) -> bool {
        self.measured = *row.codes();
        let is_due = cx.pace.take_due();
        if is_due || !self.has_significant_change(cx) {
            return is_due;
        }
        let allowed = cx.pace.try_trigger(now, cx.overlay.len());
        cx.counters.rows_triggered += u64::from(allowed);
        cx.counters.rows_deferred += u64::from(!allowed);
        allowed
    }

    /// Returns whether the latest sample differs enough from the published row to trigger an
    /// update.
    fn has_significant_change(&self, cx: &Context) -> bool {
        let published = cx.members.at(LOCAL).codes();
        let moved = |i: usize| {
            let threshold = self.deadbands.trigger[i];
            let old = published[i];
            let new = self.measured[i];
            threshold > 0 && old != ABSENT && new != ABSENT && old.abs_diff(new) >= threshold
        };
        (0..SLOTS).any(moved)
    }

    /// Stores the latest sample as the local row and queues it with `hash`, the body of a HASH
    /// section. Returns `false` if no row can be published.
    pub(crate) fn publish_version(
        &mut self,
        cx: &mut Context,
        now: Instant,
        version: Version,
        hash: &[u8],
    ) -> bool {
        cx.waves.set_republish(Instant::NEVER);
        if cx.config.listen_only || cx.leaving {
            return false;
        }

        let member = cx.members.at_mut(LOCAL);
        // Versions must increase. One that appears far older has wrapped during a long pause.
        if member.version() != Version::NONE
            && (-(1 << 20)..=0).contains(&version.ticks_since(member.version()))
        {
            return false;
        }

        let full = std::mem::take(&mut self.send_full_row);
        let mut mask = 0;
        let mut codes = *member.codes();
        for (i, code) in codes.iter_mut().enumerate() {
            let old = *code;
            let new = self.measured[i];
            let is_measured = old != ABSENT && new != ABSENT;
            let moved = !is_measured || old.abs_diff(new) >= self.deadbands.publish[i];
            self.periods_since_change[i] += 1;
            if old != new && (moved || self.periods_since_change[i] >= consts::KEYFRAME_PERIODS) {
                *code = new;
                self.periods_since_change[i] = 0;
            }
            mask |= u32::from(full || *code != old) << i;
        }

        member.apply_row(&Row {
            handle: LOCAL.0,
            version,
            mask,
            full,
            codes,
        });
        member.reset_silence(now);
        if let Some(summary) = self.summary.take() {
            cx.zones.apply_summary(member, version, summary);
        }
        cx.charge_row(now, version);

        self.rows_published += 1;
        let explores = self.rows_published >= self.explore_at;
        if explores {
            // Add jitter so that nodes started together do not flood together.
            let max_interval = consts::EXPLORE_ROWS_MAX
                .max((consts::EXPLORE_TIME.as_micros() / cx.config.period.as_micros()) as u32);
            let grown = self.rows_published.saturating_mul(consts::EXPLORE_GROWTH);
            let next = grown.min(self.rows_published.saturating_add(max_interval));
            self.explore_at = next + cx.rng.below((next - self.rows_published) as usize / 2) as u32;
        }

        let passes = cx.passes_thinning(LOCAL);
        let exported = cx.zones.is_exported(LOCAL_ZONE, LOCAL);
        for link in cx.links.iter_mut() {
            if link.is_inter_zone()
                && !(exported && (passes || !link.peer_versions().has_any(LOCAL)))
            {
                continue;
            }
            if link.is_on_either_ring() {
                link.start_forwarding(LOCAL);
                if explores {
                    link.queue_mut().explore(LOCAL);
                }
            }
            if link.is_eager(LOCAL) {
                link.queue_mut().push_row(LOCAL);
                link.flush_by(now);
                link.queue_mut().push_hash(hash);
            }
        }

        true
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::{add_peer, context};

    const NOW: Instant = Instant::ZERO;

    fn publisher() -> Publisher {
        Publisher::new(Deadbands {
            publish: [3; SLOTS],
            trigger: [5; SLOTS],
        })
    }

    /// Publishes one row per sample and compares the published values.
    #[track_caller]
    fn check(samples: &[u8], expected: &[u8]) {
        let mut cx = context();
        let mut publisher = publisher();
        let mut published = Vec::new();
        for (version, sample) in (1..).zip(samples) {
            publisher.submit(&mut cx, NOW, &[*sample; SLOTS].into());
            assert!(publisher.publish_version(&mut cx, NOW, Version(version), &[]));
            published.push(cx.members.at(LOCAL).codes()[0]);
        }
        assert_eq!(published, expected);
    }

    #[test]
    fn value_changes_when_it_leaves_its_deadband() {
        check(&[10, 12, 8, 13, 11, 10], &[10, 10, 10, 13, 13, 10]);
        check(&[10, ABSENT, 11], &[10, ABSENT, 11]);
    }

    #[test]
    fn small_change_is_published_with_the_next_keyframe() {
        const WAIT: usize = consts::KEYFRAME_PERIODS as usize;
        check(
            &[&[10][..], &[11; WAIT]].concat(),
            &[&[10; WAIT][..], &[11]].concat(),
        );
    }

    #[test]
    fn large_change_triggers_at_most_two_rows_per_round() {
        let mut cx = context();
        let mut publisher = publisher();
        assert!(cx.begin_round(NOW));
        assert!(publisher.submit(&mut cx, NOW, &[10; SLOTS].into()));
        publisher.publish_version(&mut cx, NOW, Version(1), &[]);
        for (sample, expected) in [
            (14, false),
            (ABSENT, false),
            (15, true),
            (5, true),
            (20, false),
        ] {
            let publishes = publisher.submit(&mut cx, NOW, &[sample; SLOTS].into());
            assert_eq!(publishes, expected, "sample {sample}");
        }
    }

    #[test]
    fn only_a_newer_version_is_queued_for_neighbours() {
        let mut cx = context();
        let mut publisher = publisher();
        let (_, link_id) = add_peer(&mut cx, 1);
        for (version, expected) in [(5, true), (5, false), (4, false), (6, true)] {
            let published = publisher.publish_version(&mut cx, NOW, Version(version), &[]);
            let queued = cx.links[link_id].queue_mut().take_dirty() == [LOCAL];
            assert_eq!([published, queued], [expected; 2], "version {version}");
        }
    }
}
