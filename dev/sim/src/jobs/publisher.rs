//! Models the quantisation, deadbands and delay of gossiped rows, without running the protocol.

use super::machine::Sample;
use peermon_model::vitals::{self, SLOTS};
use peermon_model::{
    ContentionCodes, Facts, Incarnation, Instant, MemberState, NodeEntry, NodeId, Record, Sequence,
    Snapshot, Value, Vitals, ZoneName,
};
use std::sync::Arc;
use std::time::Duration;

/// Number of periods after which a change within the deadband is published anyway.
const KEYFRAME_INTERVAL: u8 = 16;
/// Placement uses two rows, and a newer one may still be in transit.
const RETAINED_ROWS: usize = 3;
/// The publishing interval of every machine.
pub(crate) const PERIOD: Duration = Duration::from_secs(1);

/// The record and recent rows of one machine.
#[derive(Clone, Debug)]
pub(crate) struct Publisher {
    record: Arc<Record>,
    codes: Vitals,
    periods_unsent: [u8; SLOTS],
    /// Publication time and content of each row, newest first.
    rows: [Option<(f64, Vitals)>; RETAINED_ROWS],
}

impl Publisher {
    /// Creates a publisher with a record but no rows.
    pub(crate) fn new(number: usize, cores: f64, memory: f64) -> Publisher {
        let mut facts = Facts::default();
        for (name, value) in [
            ("cpu.threads", cores),
            ("mem.total", memory),
            ("swap.total", memory),
        ] {
            facts.put(name, None, Value::Number(value));
        }

        let record = Record {
            id: id(number),
            incarnation: Incarnation(1),
            sequence: Sequence(1),
            salt: [0; 16],
            name: format!("n{number}").parse().expect("a valid name"),
            zone: ZoneName::default(),
            addresses: Vec::new(),
            period: PERIOD,
            budget: 0,
            left: false,
            listen_only: false,
            key_held: 1,
            facts,
            custom: Vec::new(),
            notices: Vec::new(),
            facts_dropped: 0,
            extensions: Default::default(),
        };
        Publisher {
            record: Arc::new(record),
            codes: Vitals::default(),
            periods_unsent: [0; SLOTS],
            rows: [None; RETAINED_ROWS],
        }
    }

    /// Publishes a row, suppressing changes within the deadband until the next keyframe.
    pub(crate) fn publish(&mut self, now: f64, sample: &Sample) {
        let values = [
            ("cpu.busy", sample.busy),
            ("mem.available", sample.available),
            ("load.1", sample.load),
            ("cpu.system.max3m", 0.05),
            ("swap.used", sample.swapped),
            ("pressure.cpu", sample.cpu_pressure),
            ("pressure.memory", sample.memory_pressure),
            ("procs.running", sample.running),
            ("health", 1.0),
        ];

        for (name, value) in values {
            let v = vitals::find(name).expect("a built-in vital");
            let slot = v.slot;
            let code = v.quantiser.encode(value, self.record.scale(&v.quantiser));
            let previous = self.codes.code(slot);
            let periods_unsent = &mut self.periods_unsent[slot.index()];
            *periods_unsent += 1;
            let moved = previous == peermon_model::quantity::ABSENT
                || previous.abs_diff(code) >= v.dead_band.max(1);
            if moved || (*periods_unsent >= KEYFRAME_INTERVAL && previous != code) {
                self.codes.put(slot, code);
                *periods_unsent = 0;
            }
            *periods_unsent = (*periods_unsent).min(KEYFRAME_INTERVAL);
        }

        self.rows.rotate_right(1);
        self.rows[0] = Some((now, self.codes));
    }

    /// Returns the table entry built from the rows that are at least `delay` seconds old.
    fn entry(&self, now: f64, delay: f64) -> NodeEntry {
        let mut received = self.rows.iter().flatten().filter(|r| r.0 + delay <= now);
        let row = received.next();
        let previous = received
            .next()
            .map(|r| ContentionCodes::from_row(r.1.codes()));
        NodeEntry {
            record: Arc::clone(&self.record),
            state: MemberState::Alive,
            vitals: row.map_or_else(Vitals::default, |r| r.1),
            period: PERIOD,
            age: row.map(|r| Duration::from_secs_f64((now - r.0).max(0.0))),
            avoided: None,
            previous: previous.unwrap_or_default(),
            in_state: Duration::from_secs_f64(now),
            hidden: false,
            awaited: false,
            claimed: None,
        }
    }
}

/// Returns the snapshot seen by machine `from`. Rows from other machines are delayed uniformly by
/// up to `delay` seconds.
pub(crate) fn snapshot_at(publishers: &[Publisher], from: usize, now: f64, delay: f64) -> Snapshot {
    let nodes = publishers.iter().enumerate().map(|(i, publisher)| {
        let hash =
            mix(publisher.rows[0].map_or(0, |r| r.0.to_bits()) ^ (from as u64) << 32 ^ i as u64);
        publisher.entry(
            now,
            if i == from {
                0.0
            } else {
                delay * (hash >> 11) as f64 / (1u64 << 53) as f64
            },
        )
    });
    Snapshot {
        taken: Instant::from_nanos((now * 1e9) as u64),
        me: id(from),
        nodes: nodes.collect(),
        generation: 0,
        zones: Vec::new(),
        claims: Vec::new(),
        clock: Duration::ZERO,
    }
}

/// Returns the ID of a machine. IDs sort in the same order as machine numbers.
pub(crate) fn id(number: usize) -> NodeId {
    let mut id = [0; 32];
    id[..8].copy_from_slice(&(number as u64).to_be_bytes());
    NodeId(id)
}

/// Hashes `bits` with the SplitMix64 finaliser.
fn mix(bits: u64) -> u64 {
    let z = (bits ^ (bits >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    let z = (z ^ (z >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
    z ^ (z >> 31)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn sample(busy: f64, load: f64) -> Sample {
        Sample {
            busy,
            cpu_pressure: 0.0,
            memory_pressure: 0.0,
            available: 8e9,
            swapped: 0.0,
            running: 1.0,
            load,
        }
    }

    #[test]
    fn rows_are_quantised_filtered_and_delayed() {
        let mut publishers = [Publisher::new(0, 8.0, 16e9), Publisher::new(1, 8.0, 16e9)];
        let observed = |publishers: &[Publisher], from, now, name: &str| {
            let t = snapshot_at(publishers, from, now, 0.06);
            let node = &t.nodes[0];
            (
                node.record.vital(&node.vitals, name),
                t.age(node, t.taken)
                    .map(|a| (a.as_secs_f64() * 1e3).round()),
            )
        };
        assert_eq!(observed(&publishers, 1, 9.0, "cpu.busy"), (None, None));

        publishers[0].publish(10.0, &sample(0.5, 1.0));
        assert_eq!(
            observed(&publishers, 0, 10.0, "cpu.busy"),
            (Some(0.5), Some(0.0)),
            "the local row has no delay"
        );
        assert_eq!(observed(&publishers, 1, 10.0, "cpu.busy"), (None, None));
        assert_eq!(
            observed(&publishers, 1, 10.06, "cpu.busy"),
            (Some(0.5), Some(60.0))
        );

        // This change is within the deadband of four 0.5 % steps.
        publishers[0].publish(11.0, &sample(0.51, 1.0));
        assert_eq!(
            observed(&publishers, 1, 10.9999, "cpu.busy"),
            (Some(0.5), Some(1000.0))
        );
        assert_eq!(
            observed(&publishers, 1, 11.06, "cpu.busy"),
            (Some(0.5), Some(60.0))
        );

        (12..30).for_each(|t| publishers[0].publish(f64::from(t), &sample(0.51, 1.0)));
        assert_eq!(
            observed(&publishers, 1, 29.5, "cpu.busy"),
            (Some(0.51), Some(500.0)),
            "the keyframe publishes the change"
        );

        publishers[0].publish(30.0, &sample(0.9, 1.0));
        assert_eq!(observed(&publishers, 1, 30.5, "cpu.busy").0, Some(0.9));
    }
}
