//! Decodes stored JSON that a newer version may have written.

use peermon_api::codec::fallback_variant;
use serde::de::value::{MapAccessDeserializer, MapDeserializer, SeqDeserializer};
use serde::de::{DeserializeOwned, IntoDeserializer, Visitor};
use serde::{Deserializer, forward_to_deserialize_any};
use serde_json::{Error, Value};
use std::cell::RefCell;

/// Decodes `value` without the fields that its structs do not declare, even if they have
/// `deny_unknown_fields`. Also returns the paths of those fields, such as `action.retries`, and of
/// those whose unknown variant was replaced by its [fallback](fallback_variant).
///
/// Serde does not name the fields of flattened structs and of struct variants, so those follow
/// their own attributes.
///
/// # Errors
///
/// Fails if a known field is missing or invalid.
pub fn decode_tolerantly<T: DeserializeOwned>(value: &Value) -> Result<(T, Vec<String>), Error> {
    let ignored = RefCell::default();
    let root = Tolerant {
        value,
        path: String::new(),
        ignored: &ignored,
    };
    match T::deserialize(root) {
        Ok(decoded) => Ok((decoded, ignored.into_inner())),
        // Only serde_json's own deserializer reads numeric keys and raw values.
        Err(error) => match T::deserialize(value) {
            Ok(decoded) => Ok((decoded, Vec::new())),
            Err(_) => Err(error),
        },
    }
}

/// A deserializer that passes only the declared fields to each struct.
struct Tolerant<'a> {
    value: &'a Value,
    path: String,
    ignored: &'a RefCell<Vec<String>>,
}

impl<'a> Tolerant<'a> {
    fn child(&self, name: &str, value: &'a Value) -> Tolerant<'a> {
        let separator = if self.path.is_empty() { "" } else { "." };
        Tolerant {
            value,
            path: format!("{}{separator}{name}", self.path),
            ignored: self.ignored,
        }
    }

    /// Returns the entries of an object. If `fields` is given, the others are recorded as ignored.
    fn entries(
        &self,
        fields: Option<&[&str]>,
    ) -> MapDeserializer<'a, std::vec::IntoIter<(Value, Tolerant<'a>)>, Error> {
        let mut entries = Vec::new();
        for (name, value) in self.value.as_object().into_iter().flatten() {
            let child = self.child(name, value);
            if fields.is_none_or(|fields| fields.contains(&name.as_str())) {
                entries.push((Value::from(name.as_str()), child));
            } else {
                self.ignored.borrow_mut().push(child.path);
            }
        }
        MapDeserializer::new(entries.into_iter())
    }
}

impl<'de> IntoDeserializer<'de, Error> for Tolerant<'de> {
    type Deserializer = Self;

    fn into_deserializer(self) -> Self {
        self
    }
}

impl<'de> Deserializer<'de> for Tolerant<'de> {
    type Error = Error;

    fn deserialize_any<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        match self.value {
            Value::Object(_) => self.entries(None).deserialize_any(visitor),
            Value::Array(items) => {
                let items = items.iter().enumerate();
                let children = items.map(|(index, item)| self.child(&index.to_string(), item));
                SeqDeserializer::new(children).deserialize_any(visitor)
            }
            scalar => scalar.deserialize_any(visitor),
        }
    }

    fn deserialize_struct<V: Visitor<'de>>(
        self,
        _: &'static str,
        fields: &'static [&'static str],
        visitor: V,
    ) -> Result<V::Value, Error> {
        match self.value {
            Value::Object(_) => self.entries(Some(fields)).deserialize_any(visitor),
            _ => self.deserialize_any(visitor),
        }
    }

    fn deserialize_enum<V: Visitor<'de>>(
        self,
        name: &'static str,
        variants: &'static [&'static str],
        visitor: V,
    ) -> Result<V::Value, Error> {
        if let Some(variant) = self.value.as_str()
            && let Some(fallback) = fallback_variant(name, variants, variant)
        {
            self.ignored.borrow_mut().push(self.path);
            return visitor.visit_enum(fallback.into_deserializer());
        }
        match self.value {
            Value::Object(object) if object.len() == 1 => {
                visitor.visit_enum(MapAccessDeserializer::new(self.entries(None)))
            }
            other => other.deserialize_enum(name, variants, visitor),
        }
    }

    fn deserialize_option<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        match self.value {
            Value::Null => visitor.visit_none(),
            _ => visitor.visit_some(self),
        }
    }

    fn deserialize_newtype_struct<V: Visitor<'de>>(
        self,
        _: &'static str,
        visitor: V,
    ) -> Result<V::Value, Error> {
        visitor.visit_newtype_struct(self)
    }

    forward_to_deserialize_any! {
        bool i8 i16 i32 i64 i128 u8 u16 u32 u64 u128 f32 f64 char str string bytes byte_buf unit
        unit_struct seq tuple tuple_struct map identifier ignored_any
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde::Deserialize;
    use serde_json::json;
    use std::collections::BTreeMap;

    #[derive(Debug, Default, PartialEq, Deserialize)]
    #[serde(default, deny_unknown_fields)]
    struct Tree {
        #[serde(alias = "length")]
        size: u8,
        option: Option<Box<Tree>>,
        list: Vec<Tree>,
        map: BTreeMap<String, Tree>,
        variants: Vec<Variant>,
    }

    #[derive(Debug, PartialEq, Deserialize)]
    enum Variant {
        Empty,
        Full(Tree),
    }

    #[test]
    fn unknown_fields_are_ignored_and_named_at_any_depth() -> Result<(), Error> {
        let tree = |leaf: Value| {
            json!({
                "option": leaf,
                "list": [leaf],
                "map": {"key": leaf},
                "variants": ["Empty", {"Full": leaf}],
            })
        };
        let (decoded, ignored) = decode_tolerantly::<Tree>(&tree(json!({"length": 1, "new": 2})))?;

        assert_eq!(decoded, Tree::deserialize(tree(json!({"size": 1})))?);
        let mut expected = ["option", "list.0", "map.key", "variants.1.Full"];
        expected.sort_unstable();
        assert_eq!(ignored, expected.map(|path| format!("{path}.new")));
        Ok(())
    }

    #[test]
    fn unknown_severity_is_replaced_and_named() -> Result<(), Error> {
        use peermon_api::AlertSeverity;
        let rule = json!({"severity": "emergency"});
        let (decoded, ignored) = decode_tolerantly::<BTreeMap<String, AlertSeverity>>(&rule)?;
        assert_eq!(decoded["severity"], AlertSeverity::Warning);
        assert_eq!(ignored, ["severity"]);
        Ok(())
    }

    #[test]
    fn known_fields_are_still_checked() {
        assert!(decode_tolerantly::<Tree>(&json!({"size": "large", "new": 2})).is_err());
        assert!(decode_tolerantly::<BTreeMap<u8, u8>>(&json!({"1": 2})).is_ok());
    }
}
