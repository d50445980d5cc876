use crate::layout::ROW_WORDS;
use peermon_model::{MemberState, NodeEntry, NodeId, Vitals, vitals};
use std::time::Duration;

// Offsets in words. The NUL-padded name comes first.
pub(crate) const NAME_WORDS: usize = 8;
const ID: usize = 8;
const STATE: usize = 12;
const AGE: usize = 13;
const CPU_THREADS: usize = 14;
const MEM_TOTAL: usize = 15;
const VITALS: usize = 16;
const _: () = assert!(
    VITALS + vitals::FIRST_CUSTOM == ROW_WORDS,
    "change the format version"
);

/// States by their code in the file.
const STATES: [MemberState; 6] = [
    MemberState::Alive,
    MemberState::Suspect,
    MemberState::Down,
    MemberState::Left,
    MemberState::Stale,
    MemberState::Off,
];

/// A row as it is stored in the file.
pub(crate) type Words = [[u8; 8]; ROW_WORDS];

/// A consistent copy of one node's record.
#[derive(Clone, Debug)]
pub struct Row(pub(crate) Words);

impl Row {
    /// Encodes a node without its age and vitals, which [`Row::update`] adds.
    pub(crate) fn new(node: &NodeEntry) -> Row {
        let record = &node.record;
        let name = record.name.as_str().as_bytes();
        let state = STATES
            .iter()
            .take_while(|state| **state != node.state)
            .count();

        let mut row = Row([[0; 8]; ROW_WORDS]);
        row.0.as_flattened_mut()[..name.len()].copy_from_slice(name);
        row.0[ID..STATE]
            .as_flattened_mut()
            .copy_from_slice(&record.id.0);
        row.0[STATE] = (state as u64).to_ne_bytes();
        row.set(CPU_THREADS, record.facts.number("cpu.threads"));
        row.set(MEM_TOTAL, record.facts.number("mem.total"));
        for vital in vitals::VITALS {
            row.set(VITALS + vital.slot.index(), None);
        }
        row
    }

    /// Sets the age in an encoded row, and those vitals of `node` that differ from the `encoded` ones.
    pub(crate) fn update(
        words: &mut Words,
        node: &NodeEntry,
        encoded: &Vitals,
        age: Option<Duration>,
    ) {
        words[AGE] = encode(age.map(|age| age.as_secs_f64()));
        if node.vitals == *encoded {
            return;
        }
        for vital in vitals::VITALS {
            let code = node.vitals.code(vital.slot);
            if code != encoded.code(vital.slot) {
                let value = vital
                    .quantiser
                    .decode(code, node.record.scale(&vital.quantiser));
                words[VITALS + vital.slot.index()] = encode(value);
            }
        }
    }

    /// Returns the node's name.
    pub fn name(&self) -> &str {
        let padded = str::from_utf8(self.0[..NAME_WORDS].as_flattened());
        padded.unwrap_or_default().trim_end_matches('\0')
    }

    /// Returns the node's ID.
    pub fn id(&self) -> NodeId {
        NodeId(std::array::from_fn(|i| self.0[ID..].as_flattened()[i]))
    }

    /// Returns the membership state. A node that is not alive keeps its last values.
    pub fn state(&self) -> MemberState {
        let code = u64::from_ne_bytes(self.0[STATE]) as usize;
        STATES.get(code).copied().unwrap_or(MemberState::Stale)
    }

    /// Returns the age of the vitals at the time of the read, or `None` if none have arrived.
    pub fn age(&self) -> Option<Duration> {
        Duration::try_from_secs_f64(self.get(AGE)?).ok()
    }

    /// Returns the number of logical CPUs.
    pub fn cpu_threads(&self) -> Option<f64> {
        self.get(CPU_THREADS)
    }

    /// Returns the total memory in bytes.
    pub fn mem_total(&self) -> Option<f64> {
        self.get(MEM_TOTAL)
    }

    /// Returns a built-in vital, such as `cpu.busy`, in base units.
    pub fn vital(&self, name: &str) -> Option<f64> {
        self.get(VITALS + vitals::find(name)?.slot.index())
    }

    pub(crate) fn add_age(&mut self, seconds: f64) {
        self.set(AGE, self.get(AGE).map(|age| age + seconds));
    }

    fn get(&self, offset: usize) -> Option<f64> {
        Some(f64::from_ne_bytes(self.0[offset])).filter(|value| !value.is_nan())
    }

    fn set(&mut self, offset: usize, value: Option<f64>) {
        self.0[offset] = encode(value);
    }
}

fn encode(value: Option<f64>) -> [u8; 8] {
    value.unwrap_or(f64::NAN).to_ne_bytes()
}
