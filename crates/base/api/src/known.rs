//! Decodes what a newer version wrote, as far as this version knows it.
//!
//! Structs skip unknown fields even if they have `deny_unknown_fields`, and the enums in
//! [`FALLBACKS`] replace unknown variants. Serde's own attributes cannot do this, because the same
//! types must refuse a misspelling in what a user writes.

use serde::de::value::StrDeserializer;
use serde::de::{
    self, DeserializeSeed, Deserializer, EnumAccess, IgnoredAny, MapAccess, SeqAccess, Visitor,
};
use std::cell::Cell;
use std::fmt;

/// The enums that a later version may extend with variants without data, and the variant that
/// stands for those. No fallback makes something look healthy, free or resolved.
const FALLBACKS: &[(&str, &str)] = &[
    ("AlertSeverity", "warning"),
    ("AlertState", "firing"),
    ("FaultEffect", "degraded"),
    ("GpuState", "unknown"),
    ("HeldThrough", "process"),
    ("JobEnding", "unknown"),
    ("JobState", "running"),
    ("Kind", "gauge"),
    ("ModuleState", "pending"),
    ("ServiceChange", "changed"),
    ("ServiceHealth", "failing"),
    ("Severity", "warning"),
    ("SourceState", "warning"),
    ("State", "stale"),
    ("Unit", "none"),
    ("Verdict", "inconclusive"),
    ("WatchEvent", "dropped"),
    ("WorkloadKind", "service"),
];

/// Returns the variant to read instead of `variant`, if that is not among the `variants` of the
/// enum `name` and the enum has a fallback.
pub fn fallback_variant(name: &str, variants: &[&str], variant: &str) -> Option<&'static str> {
    if variants.contains(&variant) {
        return None;
    }
    let (_, fallback) = FALLBACKS.iter().find(|(listed, _)| *listed == name)?;
    // Enums in different crates can have the same name.
    variants.contains(fallback).then_some(*fallback)
}

/// What a struct or enum declares.
#[derive(Clone, Copy)]
pub(crate) struct Declaration<'a> {
    pub(crate) name: &'static str,
    /// Its fields or variants.
    pub(crate) members: &'static [&'static str],
    /// Set when a field is skipped or a variant is replaced.
    pub(crate) has_unknown: &'a Cell<bool>,
}

/// The visitor of a struct, or the map that it reads, without the unknown fields.
pub(crate) struct KnownFields<'a, T>(pub(crate) Declaration<'a>, pub(crate) T);

impl<'de, V: Visitor<'de>> Visitor<'de> for KnownFields<'_, V> {
    type Value = V::Value;

    fn expecting(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.1.expecting(formatter)
    }

    fn visit_seq<A: SeqAccess<'de>>(self, access: A) -> Result<V::Value, A::Error> {
        self.1.visit_seq(access)
    }

    fn visit_map<A: MapAccess<'de>>(self, access: A) -> Result<V::Value, A::Error> {
        self.1.visit_map(KnownFields(self.0, access))
    }
}

impl<'de, A: MapAccess<'de>> KnownFields<'_, A> {
    fn next_field(&mut self) -> Result<Option<&'static str>, A::Error> {
        while let Some(field) = self.1.next_key_seed(FieldName(self.0.members))? {
            if field.is_some() {
                return Ok(field);
            }
            self.0.has_unknown.set(true);
            self.1.next_value::<IgnoredAny>()?;
        }
        Ok(None)
    }
}

impl<'de, A: MapAccess<'de>> MapAccess<'de> for KnownFields<'_, A> {
    type Error = A::Error;

    fn next_key_seed<S: DeserializeSeed<'de>>(
        &mut self,
        seed: S,
    ) -> Result<Option<S::Value>, A::Error> {
        match self.next_field()? {
            Some(field) => seed.deserialize(StrDeserializer::new(field)).map(Some),
            None => Ok(None),
        }
    }

    fn next_value_seed<S: DeserializeSeed<'de>>(&mut self, seed: S) -> Result<S::Value, A::Error> {
        self.1.next_value_seed(seed)
    }
}

/// Reads a name, and finds it among these fields.
struct FieldName(&'static [&'static str]);

impl<'de> DeserializeSeed<'de> for FieldName {
    type Value = Option<&'static str>;

    fn deserialize<D: Deserializer<'de>>(self, decoder: D) -> Result<Self::Value, D::Error> {
        decoder.deserialize_identifier(self)
    }
}

impl Visitor<'_> for FieldName {
    type Value = Option<&'static str>;

    fn expecting(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str("the name of a field")
    }

    fn visit_str<E: de::Error>(self, name: &str) -> Result<Self::Value, E> {
        Ok(self.0.iter().copied().find(|field| *field == name))
    }
}

/// The visitor of an enum, or the variant that it reads, with an unknown variant replaced.
pub(crate) struct KnownVariants<'a, T>(pub(crate) Declaration<'a>, pub(crate) T);

impl<'de, V: Visitor<'de>> Visitor<'de> for KnownVariants<'_, V> {
    type Value = V::Value;

    fn expecting(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.1.expecting(formatter)
    }

    fn visit_enum<A: EnumAccess<'de>>(self, access: A) -> Result<V::Value, A::Error> {
        self.1.visit_enum(KnownVariants(self.0, access))
    }
}

impl<'de, A: EnumAccess<'de>> EnumAccess<'de> for KnownVariants<'_, A> {
    type Error = A::Error;
    type Variant = A::Variant;

    fn variant_seed<S: DeserializeSeed<'de>>(
        self,
        seed: S,
    ) -> Result<(S::Value, A::Variant), A::Error> {
        self.1.variant_seed(VariantName(self.0, seed))
    }
}

/// Reads the name of a variant, and passes it or its fallback to a seed.
struct VariantName<'a, S>(Declaration<'a>, S);

impl<'de, S: DeserializeSeed<'de>> DeserializeSeed<'de> for VariantName<'_, S> {
    type Value = S::Value;

    fn deserialize<D: Deserializer<'de>>(self, decoder: D) -> Result<S::Value, D::Error> {
        decoder.deserialize_identifier(self)
    }
}

impl<'de, S: DeserializeSeed<'de>> Visitor<'de> for VariantName<'_, S> {
    type Value = S::Value;

    fn expecting(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str("the name of a variant")
    }

    fn visit_str<E: de::Error>(self, variant: &str) -> Result<S::Value, E> {
        let VariantName(declaration, seed) = self;
        let fallback = fallback_variant(declaration.name, declaration.members, variant);
        if fallback.is_some() {
            declaration.has_unknown.set(true);
        }
        seed.deserialize(StrDeserializer::new(fallback.unwrap_or(variant)))
    }
}

#[cfg(test)]
mod tests {
    use crate::codec::{check_known, from_binary, from_json, from_stored_json, to_binary, to_json};
    use crate::{AlertSeverity, Error};
    use peermon_model::{Kind, Unit};
    use serde::{Deserialize, Serialize};

    #[derive(Debug, PartialEq, Serialize, Deserialize)]
    #[serde(deny_unknown_fields)]
    struct Old {
        severity: AlertSeverity,
        units: Vec<Unit>,
        kind: Kind,
    }

    #[derive(Debug, PartialEq, Serialize, Deserialize)]
    struct New {
        added: Option<Vec<(String, u128)>>,
        severity: String,
        units: Vec<String>,
        kind: String,
    }

    fn new() -> New {
        New {
            added: Some(vec![("a".into(), 1)]),
            severity: "emergency".into(),
            units: vec!["bytes".into(), "volts".into()],
            kind: "histogram".into(),
        }
    }

    fn old() -> Old {
        Old {
            severity: AlertSeverity::Warning,
            units: vec![Unit::Bytes, Unit::None],
            kind: Kind::Gauge,
        }
    }

    #[derive(Serialize, Deserialize)]
    struct GetOld {}

    impl crate::Call for GetOld {
        type Response = Old;
        const ROUTE: crate::Route = crate::Route::query("old");
    }

    #[test]
    fn older_node_skips_new_fields_and_replaces_new_variants() -> Result<(), Error> {
        let binary = to_binary(&new())?;
        assert_eq!(from_binary::<Old>(&binary)?, old());
        assert!(check_known::<Old>(true, &binary).is_err());
        assert!(check_known::<New>(true, &binary).is_ok());

        let json = to_json(&new())?;
        assert_eq!(from_stored_json::<Old>(&json).ok(), Some(old()));
        assert!(check_known::<Old>(false, &json).is_err());
        assert!(from_json::<Old>(&json).is_err(), "requests stay strict");
        assert_eq!(crate::codec::decode_response::<GetOld>(&json)?, old());
        Ok(())
    }

    #[test]
    fn new_kind_of_notice_or_state_does_not_end_a_stream() -> Result<(), Error> {
        use crate::channels::{Watch, WatchEvent};
        use crate::codec::decode_item;

        let update = br#"{"id": 1, "samples": [],
            "notices": [{"event": "paused", "node": "a", "time": 1.0, "message": "a is paused"}]}"#;
        let update = decode_item::<Watch>(update)?;
        assert_eq!(update.notices[0].event, WatchEvent::Dropped);
        assert_eq!(update.notices[0].message, "a is paused");

        let members = decode_item::<crate::files::WatchMembers>(br#"{"nodes": {"a": "asleep"}}"#)?;
        assert_eq!(
            members.nodes,
            Some([("a".into(), crate::State::Stale)].into())
        );
        Ok(())
    }

    #[test]
    fn newer_node_defaults_missing_fields() -> Result<(), Error> {
        assert_eq!(from_binary::<New>(&to_binary(&old())?)?.added, None);
        Ok(())
    }
}
