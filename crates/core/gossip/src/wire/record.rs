//! Encoding and signing of records. Peers forward the signed bytes unchanged.

use super::compression::{UNCOMPRESSED_MAX, deflate, inflate};
use super::{Malformed, Reader, put_address, put_fact, put_string};
use crate::rng::mix;
use peermon_model::facts::FACTS;
use peermon_model::{
    CustomVital, Extension, Fact, Facts, Incarnation, NodeId, NodeName, Notice, Quantiser, Record,
    Sequence, Unit, Value, limits,
};
use peermon_trust::{NodeKey, SIGNATURE_BYTES, verify};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

const FORMAT: u8 = 3;
/// Maximum number of notices, including health findings.
const NOTICES_MAX: usize = limits::NOTICES_MAX + limits::FINDINGS_MAX;
/// Maximum size of an extension's value, whose length and type take one byte each.
pub const EXTENSION_BYTES_MAX: usize = 254;
/// Extensions are encoded as facts with this reserved code, which older versions skip.
const EXTENSION_CODE: u8 = 0;
/// Maximum number of extensions that are decoded. Any others are only forwarded.
const EXTENSIONS_MAX: usize = 32;
const LEFT: u8 = 1;
const LISTEN_ONLY: u8 = 2;
const UNITS: [Unit; 12] = [
    Unit::None,
    Unit::Ratio,
    Unit::Bytes,
    Unit::BytesPerSecond,
    Unit::BitsPerSecond,
    Unit::Seconds,
    Unit::PerSecond,
    Unit::Count,
    Unit::Hertz,
    Unit::Celsius,
    Unit::Watts,
    Unit::Rpm,
];

/// Encodes and signs a record.
///
/// Facts that do not fit are removed from `record`, least important first, and counted in
/// `facts_dropped`.
pub(crate) fn sign(record: &mut Record, key: &NodeKey) -> Box<[u8]> {
    debug_assert_eq!(record.id, key.id(), "record must belong to the signing key");
    record
        .extensions
        .retain(|_, value| value.len() <= EXTENSION_BYTES_MAX);
    let facts: Vec<Fact> = record.facts.iter().cloned().collect();
    let mut kept = facts.len();
    loop {
        record.facts_dropped = (facts.len() - kept).min(255) as u8;
        let fitting = encode(record, &facts[..kept])
            .filter(|out| out.len() + SIGNATURE_BYTES <= limits::RECORD_BYTES_MAX);
        if let Some(mut out) = fitting {
            let mut facts_kept = Facts::default();
            facts[..kept]
                .iter()
                .cloned()
                .for_each(|f| facts_kept.insert(f));
            record.facts = facts_kept;
            let signature = key.sign(&out);
            out.extend_from_slice(&signature);
            return out.into();
        }

        match kept.checked_sub(1) {
            Some(fewer) => kept = fewer,
            None => {
                assert!(
                    record.notices.pop().is_some()
                        || record.custom.pop().is_some()
                        || record.extensions.pop_last().is_some(),
                    "names and addresses alone always fit"
                );
            }
        }
    }
}

/// Returns the bytes to sign, or `None` if they exceed the decompression limit.
fn encode(record: &Record, facts: &[Fact]) -> Option<Vec<u8>> {
    let mut out = vec![FORMAT];
    out.extend_from_slice(&record.id.0);
    out.extend_from_slice(&record.incarnation.0.to_le_bytes());
    out.extend_from_slice(&record.sequence.0.to_le_bytes());
    out.extend_from_slice(&record.salt);
    out.push(if record.left { LEFT } else { 0 } | if record.listen_only { LISTEN_ONLY } else { 0 });
    out.extend_from_slice(
        &(record.period.as_micros() as u64 * 64 / 1_000_000)
            .min(u64::from(u16::MAX))
            .to_le_bytes()[..2],
    );
    out.extend_from_slice(&record.budget.to_le_bytes());
    out.push(record.key_held);

    let variable_part = encode_variable_part(record, facts);
    (variable_part.len() <= UNCOMPRESSED_MAX).then(|| {
        out.extend(deflate(&variable_part));
        out
    })
}

/// Encodes the variable-length fields, before compression.
fn encode_variable_part(record: &Record, facts: &[Fact]) -> Vec<u8> {
    let mut out = Vec::new();
    put_string(&mut out, record.name.as_str());
    put_string(&mut out, record.zone.as_str());

    let addresses = &record.addresses[..record.addresses.len().min(limits::ADDRESSES_MAX)];
    out.push(addresses.len() as u8);
    addresses.iter().for_each(|a| put_address(&mut out, a));

    let custom = &record.custom[..record.custom.len().min(limits::CUSTOM_VITALS_MAX)];
    out.push(custom.len() as u8);
    for vital in custom {
        put_string(&mut out, &vital.name);
        out.push(UNITS.iter().position(|u| *u == vital.unit).unwrap_or(0) as u8);
        match vital.quantiser {
            Quantiser::Ratio | Quantiser::FractionOf(_) => out.push(0),
            Quantiser::Count => out.push(1),
            Quantiser::Log { floor } => {
                out.push(2);
                out.extend_from_slice(
                    &(floor as f32)
                        .clamp(f32::MIN_POSITIVE, f32::MAX)
                        .to_le_bytes(),
                );
            }
        }
    }

    let notices = &record.notices[..record.notices.len().min(NOTICES_MAX)];
    out.push(notices.len() as u8);
    for notice in notices {
        put_string(&mut out, &notice.topic);
        put_string(&mut out, &notice.text);
        out.extend_from_slice(&notice.since.to_le_bytes());
    }

    out.push(record.facts_dropped);
    for fact in facts {
        put_fact(
            &mut out,
            fact.kind.code,
            fact.instance.as_deref().unwrap_or_default(),
            &fact.value,
        );
    }
    for (extension, value) in &record.extensions {
        out.extend([EXTENSION_CODE, value.len() as u8 + 1, extension.0]);
        out.extend_from_slice(value);
    }
    out
}

/// Reads only the id and rank, so that duplicates can be dropped without decoding them.
pub(crate) fn peek(signed: &[u8]) -> Option<(NodeId, (Incarnation, Sequence))> {
    let mut reader = Reader(signed.get(1..)?);
    Some((
        NodeId(reader.array().ok()?),
        (
            Incarnation(reader.u32().ok()?),
            Sequence(reader.u32().ok()?),
        ),
    ))
}

/// A direct-mapped cache that lets records share identical facts. A collision only costs an extra
/// allocation.
#[derive(Debug, Default)]
pub(crate) struct FactCache(Vec<Option<Arc<Fact>>>);

impl FactCache {
    /// Far more than the distinct facts of a few machine types.
    const SLOTS: usize = 2_048;

    fn intern(&mut self, fact: Fact, bytes: &[u8]) -> Arc<Fact> {
        self.0.resize(Self::SLOTS, None);
        let hash = bytes.iter().fold(u64::from(fact.kind.code), |hash, byte| {
            mix(hash) ^ u64::from(*byte)
        });
        match &mut self.0[mix(hash) as usize % Self::SLOTS] {
            Some(cached) if **cached == fact => Arc::clone(cached),
            slot => Arc::clone(slot.insert(Arc::new(fact))),
        }
    }
}

/// Decodes a record without verifying its signature.
pub(crate) fn decode(signed: &[u8], cache: &mut FactCache) -> Result<Record, Malformed> {
    if signed.len() > limits::RECORD_BYTES_MAX {
        return Err(Malformed("record too long"));
    }
    let body_len = signed
        .len()
        .checked_sub(SIGNATURE_BYTES)
        .ok_or(Malformed("record too short"))?;
    let mut reader = Reader(&signed[..body_len]);
    if reader.u8()? != FORMAT {
        return Err(Malformed("unknown record format"));
    }

    let id = NodeId(reader.array()?);
    let incarnation = Incarnation(reader.u32()?);
    let sequence = Sequence(reader.u32()?);
    let salt = reader.array()?;
    let flags = reader.u8()?;
    let period = Duration::from_micros(u64::from(reader.u16()?) * 1_000_000 / 64);
    let budget = reader.u32()?;
    let key_held = reader.u8()?;

    let variable_part = inflate(reader.0)?;
    let mut reader = Reader(&variable_part);
    let name: NodeName = reader
        .string()?
        .parse()
        .map_err(|_| Malformed("invalid node name"))?;
    let zone = reader
        .string()?
        .parse()
        .map_err(|_| Malformed("invalid zone name"))?;
    let addresses = read_list(&mut reader, limits::ADDRESSES_MAX, Reader::address)?;
    let custom = read_list(&mut reader, limits::CUSTOM_VITALS_MAX, read_custom_vital)?;
    let notices = read_list(&mut reader, NOTICES_MAX, |r| {
        Ok(Notice {
            topic: printable(r.string()?)?,
            text: printable(r.string()?)?,
            since: r.u32()?,
        })
    })?;

    let facts_dropped = reader.u8()?;
    let mut facts = Facts::default();
    let mut extensions = BTreeMap::new();
    while !reader.is_empty() {
        let code = reader.u8()?;
        let n = reader.u8()? as usize;
        let body = Reader(reader.bytes(n)?);
        // Skip unknown facts. They are still forwarded in the signed bytes.
        if let Some(kind) = FACTS.iter().find(|f| f.code == code) {
            facts.insert(cache.intern(read_fact(kind, body)?, body.0));
        } else if let (EXTENSION_CODE, [kind, value @ ..]) = (code, body.0)
            && extensions.len() < EXTENSIONS_MAX
        {
            extensions.insert(Extension(*kind), value.to_vec());
        }
    }

    if period < crate::config::PERIODS.0 || period > crate::config::PERIODS.1 {
        return Err(Malformed("period out of range"));
    }
    Ok(Record {
        id,
        incarnation,
        sequence,
        salt,
        name,
        zone,
        addresses,
        period,
        budget,
        left: flags & LEFT != 0,
        listen_only: flags & LISTEN_ONLY != 0,
        key_held,
        facts,
        custom,
        notices,
        facts_dropped,
        extensions,
    })
}

/// Returns whether `signed` was signed by the node that `record` describes.
pub(crate) fn has_valid_signature(record: &Record, signed: &[u8]) -> bool {
    signed
        .split_at_checked(signed.len().wrapping_sub(SIGNATURE_BYTES))
        .is_some_and(|(body, sig)| verify(&record.id, body, sig))
}

fn read_list<'a, T>(
    reader: &mut Reader<'a>,
    max: usize,
    mut item: impl FnMut(&mut Reader<'a>) -> Result<T, Malformed>,
) -> Result<Vec<T>, Malformed> {
    let n = reader.u8()? as usize;
    if n > max {
        return Err(Malformed("list too long"));
    }
    let mut items = Vec::with_capacity(n);
    for _ in 0..n {
        items.push(item(reader)?);
    }
    Ok(items)
}

fn printable(s: &str) -> Result<Box<str>, Malformed> {
    if s.chars().any(char::is_control) {
        Err(Malformed("control character in string"))
    } else {
        Ok(s.into())
    }
}

fn read_custom_vital(reader: &mut Reader<'_>) -> Result<CustomVital, Malformed> {
    let name = printable(reader.string()?)?;
    // A unit from a later version is shown as a plain number.
    let unit = *UNITS.get(reader.u8()? as usize).unwrap_or(&Unit::None);
    let quantiser = match reader.u8()? {
        0 => Quantiser::Ratio,
        1 => Quantiser::Count,
        2 => match f32::from_le_bytes(reader.array()?) {
            floor if floor.is_finite() && floor > 0.0 => Quantiser::Log {
                floor: f64::from(floor),
            },
            _ => return Err(Malformed("quantiser floor is not positive")),
        },
        _ => return Err(Malformed("unknown quantiser")),
    };
    Ok(CustomVital {
        name,
        unit,
        quantiser,
    })
}

fn read_fact(
    kind: &'static peermon_model::facts::FactKind,
    mut body: Reader<'_>,
) -> Result<Fact, Malformed> {
    let instance = printable(body.string()?)?;
    let value = match body.u8()? {
        0 => match f64::from_le_bytes(body.array()?) {
            n if n.is_finite() => Value::Number(n),
            _ => return Err(Malformed("non-finite fact value")),
        },
        1 => Value::Number(body.varint()? as f64),
        2 => Value::text(std::str::from_utf8(body.0).map_err(|_| Malformed("invalid UTF-8"))?),
        _ => return Err(Malformed("unknown fact type")),
    };
    Ok(Fact {
        kind,
        instance: (!instance.is_empty()).then_some(instance),
        value,
    })
}

#[cfg(test)]
pub(crate) mod tests {
    use super::*;
    use proptest::prelude::*;

    pub(crate) fn record(key: &NodeKey) -> Record {
        let mut facts = Facts::default();
        facts.put("host.name", None, Value::text("host"));
        facts.put("mem.total", None, Value::Number(67_108_864_000.0));
        facts.put("boot.time", None, Value::Number(1.5e9 + 0.25));
        facts.put("nic.{}.speed", Some("eth0"), Value::Number(1e10));
        Record {
            id: key.id(),
            incarnation: Incarnation(5),
            sequence: Sequence(2),
            salt: [7; 16],
            name: "node-1".parse().expect("valid node name"),
            addresses: vec![
                "10.0.0.1:19810".parse().expect("valid"),
                "[fd00::1]:19810".parse().expect("valid"),
            ],
            period: Duration::from_secs(1),
            budget: 0,
            zone: peermon_model::ZoneName::default(),
            left: false,
            listen_only: false,
            key_held: 1,
            facts,
            custom: vec![CustomVital {
                name: "disk.sda.busy".into(),
                unit: Unit::Ratio,
                quantiser: Quantiser::Log { floor: 0.5 },
            }],
            notices: vec![Notice {
                since: 77,
                ..Notice::new("maintenance", "on Friday")
            }],
            facts_dropped: 0,
            extensions: [(Extension::ARCHIVE, vec![]), (Extension(200), vec![1, 2])].into(),
        }
    }

    fn decode(signed: &[u8]) -> Result<Record, Malformed> {
        super::decode(signed, &mut FactCache::default())
    }

    #[test]
    fn identical_facts_share_one_allocation() {
        let key = NodeKey::from_seed(&[1; 32]);
        let mut cache = FactCache::default();
        let read = |n: u32| {
            let mut sent = record(&key);
            sent.facts
                .put("host.name", None, Value::text(&format!("host-{n}")));
            let decoded = super::decode(&sign(&mut sent, &key), &mut cache).expect("well formed");
            assert_eq!(decoded, sent);
            decoded
        };
        // Enough host names to cause cache collisions.
        let records: Vec<Record> = (0..300).map(read).collect();
        let allocations: std::collections::BTreeSet<_> = records
            .iter()
            .flat_map(|r| r.facts.iter())
            .map(std::ptr::from_ref)
            .collect();
        assert!(
            (303..310).contains(&allocations.len()),
            "{} of 1,200",
            allocations.len()
        );
    }

    #[test]
    fn record_round_trips_and_tampering_is_detected() {
        let key = NodeKey::from_seed(&[1; 32]);
        let mut sent = record(&key);
        let signed = sign(&mut sent, &key);
        let decoded = decode(&signed).expect("well formed");
        assert_eq!(decoded, sent);
        assert!(has_valid_signature(&decoded, &signed));

        for i in 0..signed.len() {
            let mut altered = signed.clone();
            altered[i] ^= 1;
            assert!(
                decode(&altered).map_or(true, |r| !has_valid_signature(&r, &altered)),
                "byte {i}"
            );
            assert!(
                decode(&signed[..i]).map_or(true, |r| !has_valid_signature(&r, &signed[..i])),
                "truncated at {i}"
            );
        }
    }

    #[test]
    fn unknown_unit_is_accepted() {
        let vital = read_custom_vital(&mut Reader(&[1, b'x', 200, 1])).expect("well formed");
        assert_eq!(vital.unit, Unit::None);
    }

    #[test]
    fn excess_extensions_are_dropped() {
        let key = NodeKey::from_seed(&[1; 32]);
        let mut sent = record(&key);
        let mut rng = crate::rng::Rng::new(1);
        for kind in 0..10 {
            let value = (kind..=255).map(|_| rng.below(256) as u8);
            sent.extensions.insert(Extension(kind), value.collect());
        }

        let decoded = decode(&sign(&mut sent, &key)).expect("well formed");
        assert_eq!(decoded, sent);
        assert_eq!(decoded.extensions.len(), 3);
    }

    #[test]
    fn excess_facts_are_dropped_and_counted() {
        let key = NodeKey::from_seed(&[1; 32]);
        let mut sent = record(&key);
        for i in 0..40 {
            // Random text does not compress.
            let mut rng = crate::rng::Rng::new(i);
            let text: String = (0..90)
                .map(|_| char::from(b'!' + rng.below(90) as u8))
                .collect();
            sent.facts.put(
                "nic.{}.driver",
                Some(&format!("eth{i}")),
                Value::text(&text),
            );
        }

        let signed = sign(&mut sent, &key);
        assert!(signed.len() <= limits::RECORD_BYTES_MAX);
        let decoded = decode(&signed).expect("well formed");
        assert!(decoded.facts_dropped > 20 && decoded.facts.value("mem.total").is_some());
        assert_eq!(decoded, sent);
    }

    proptest! {
        #[test]
        fn arbitrary_input_does_not_panic(
            bytes in prop::collection::vec(any::<u8>(), 0..300),
            at in 0..200usize,
            value: u8,
        ) {
            let _ = decode(&bytes);
            let key = NodeKey::from_seed(&[1; 32]);
            let mut signed = sign(&mut record(&key), &key);
            let at = at % signed.len();
            signed[at] = value;
            let _ = decode(&signed);
        }
    }
}
