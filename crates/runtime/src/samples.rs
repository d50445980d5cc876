//! Makes samples of peer messages from their types, for the test that freezes their formats.
//!
//! A deserializer invents a value for whatever a type asks for. It fills every option and
//! collection, and takes the next variant of each enum in each round. If a type refuses a value, the
//! nearest choice is changed: first the text, and then the option or collection that holds it.

use peermon_api::{Error, Message, Route, codec};
use serde::de::value::{Error as Refusal, StrDeserializer};
use serde::de::{DeserializeSeed, EnumAccess, MapAccess, SeqAccess, VariantAccess, Visitor};
use serde::{Deserializer, forward_to_deserialize_any};
use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, BTreeSet};

/// The texts to try. A type that accepts none of them needs another entry.
const TEXTS: &[&str] = &[
    "a",
    "0707070707070707070707070707070707070707070707070707070707070707",
    "192.0.2.1",
    "192.0.2.1:1",
    "a=b",
];
/// Collections at longer paths stay empty, so that a recursive type ends.
const PATH_BYTES_MAX: usize = 200;

/// The request, or the response or item, of a peer endpoint.
#[derive(Clone, Copy, Debug)]
pub struct PeerMessage {
    /// The endpoint.
    pub route: Route,
    /// `request`, `response` or `item`.
    pub part: &'static str,
    samples: fn(bool) -> Result<BTreeSet<Vec<u8>>, Error>,
    check: fn(bool, &[u8]) -> Result<(), Error>,
}

impl PeerMessage {
    pub(crate) fn of<T: Message>(route: Route, part: &'static str) -> PeerMessage {
        PeerMessage {
            route,
            part,
            samples: samples::<T>,
            check: codec::check_known::<T>,
        }
    }

    /// Returns encoded samples, which are the same in every run.
    ///
    /// # Errors
    ///
    /// Fails if the type accepts none of the invented values.
    pub fn samples(&self) -> Result<BTreeSet<Vec<u8>>, Error> {
        (self.samples)(self.route.method.is_binary())
    }

    /// Decodes a sample.
    ///
    /// # Errors
    ///
    /// Fails if it is invalid, or if it has a field or variant that the type no longer knows.
    pub fn check(&self, sample: &[u8]) -> Result<(), Error> {
        (self.check)(self.route.method.is_binary(), sample)
    }
}

fn samples<T: Message>(is_binary: bool) -> Result<BTreeSet<Vec<u8>>, Error> {
    let mut samples = BTreeSet::new();
    let mut search = Search {
        is_binary,
        ..Search::default()
    };
    while search.round < search.variants_max.get().max(1) {
        let root = Filler {
            search: &search,
            path: String::new(),
        };
        match T::deserialize(root) {
            Ok(message) => {
                samples.insert(match is_binary {
                    true => codec::to_binary(&message)?,
                    false => codec::to_json(&message)?,
                });
                search.round += 1;
                search.choices.clear();
            }
            Err(_) if search.change_last_choice() => {}
            Err(cause) => return Err(Error::BadRequest(format!("no sample is valid: {cause}"))),
        }
        search.trail.get_mut().clear();
        search.last_number.set(0);
    }
    Ok(samples)
}

/// The search for the samples of one type.
#[derive(Default)]
struct Search {
    is_binary: bool,
    round: usize,
    /// The number of variants of the largest enum, and so of rounds.
    variants_max: Cell<usize>,
    /// The alternative to take at each path, unless it is the first.
    choices: BTreeMap<String, usize>,
    /// The path and the number of alternatives of each choice in this attempt.
    trail: RefCell<Vec<(String, usize)>>,
    /// Numbers ascend, so that ranges are valid.
    last_number: Cell<u64>,
}

impl Search {
    /// Takes the next alternative for the last value or for what holds it, if there is one.
    fn change_last_choice(&mut self) -> bool {
        let trail = self.trail.take();
        let Some((last, _)) = trail.last() else {
            return false;
        };
        for (path, count) in trail.iter().rev() {
            let choice = self.choices.entry(path.clone()).or_default();
            if last.starts_with(path.as_str()) && *choice + 1 < *count {
                *choice += 1;
                return true;
            }
        }
        false
    }
}

/// A deserializer that invents the value at one path.
struct Filler<'a> {
    search: &'a Search,
    path: String,
}

impl<'a> Filler<'a> {
    fn child(&self, name: impl std::fmt::Display) -> Filler<'a> {
        Filler {
            search: self.search,
            path: format!("{}{name}/", self.path),
        }
    }

    /// Returns one of `count` alternatives.
    fn choose(&self, count: usize) -> usize {
        let step = (self.path.clone(), count);
        self.search.trail.borrow_mut().push(step);
        self.search.choices.get(&self.path).copied().unwrap_or(0)
    }

    /// Returns the length of an option or collection.
    fn choose_length(&self) -> usize {
        usize::from(self.choose(2) == 0 && self.path.len() < PATH_BYTES_MAX)
    }

    fn elements(self, remaining: usize) -> Elements<'a> {
        Elements {
            parent: self,
            remaining,
        }
    }
}

/// Defines methods that have only one value to offer.
macro_rules! fill_constants {
    ($($method:ident => $visit:ident($($value:expr)?),)*) => {$(
        fn $method<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Refusal> {
            self.choose(1);
            visitor.$visit($($value)?)
        }
    )*};
}

impl<'de> Deserializer<'de> for Filler<'_> {
    type Error = Refusal;

    fn deserialize_any<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Refusal> {
        match self.choose(TEXTS.len() + 1).checked_sub(1) {
            Some(index) => visitor.visit_str(TEXTS[index]),
            None => {
                let number = self.search.last_number.get() + 1;
                self.search.last_number.set(number);
                visitor.visit_u64(number)
            }
        }
    }

    forward_to_deserialize_any! {
        i16 i32 i64 i128 u16 u32 u64 u128 f32 f64 char str string identifier ignored_any
    }

    fill_constants! {
        deserialize_bool => visit_bool(true),
        deserialize_i8 => visit_i8(1),
        deserialize_u8 => visit_u8(1),
        deserialize_unit => visit_unit(),
        // A packed list of one element. The bytes after it are ignored.
        deserialize_bytes => visit_bytes(&[1; 128]),
        deserialize_byte_buf => visit_bytes(&[1; 128]),
    }

    fn deserialize_option<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Refusal> {
        match self.choose_length() {
            0 => visitor.visit_none(),
            _ => visitor.visit_some(self.child("some")),
        }
    }

    fn deserialize_seq<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Refusal> {
        let length = self.choose_length();
        visitor.visit_seq(self.elements(length))
    }

    fn deserialize_map<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Refusal> {
        let length = self.choose_length();
        visitor.visit_map(self.elements(length))
    }

    fn deserialize_tuple<V: Visitor<'de>>(
        self,
        length: usize,
        visitor: V,
    ) -> Result<V::Value, Refusal> {
        visitor.visit_seq(self.elements(length))
    }

    fn deserialize_tuple_struct<V: Visitor<'de>>(
        self,
        _: &'static str,
        length: usize,
        visitor: V,
    ) -> Result<V::Value, Refusal> {
        self.deserialize_tuple(length, visitor)
    }

    /// Fills the fields by position, because their names include aliases.
    fn deserialize_struct<V: Visitor<'de>>(
        self,
        _: &'static str,
        fields: &'static [&'static str],
        visitor: V,
    ) -> Result<V::Value, Refusal> {
        self.deserialize_tuple(fields.len(), visitor)
    }

    fn deserialize_unit_struct<V: Visitor<'de>>(
        self,
        _: &'static str,
        visitor: V,
    ) -> Result<V::Value, Refusal> {
        visitor.visit_unit()
    }

    fn deserialize_newtype_struct<V: Visitor<'de>>(
        self,
        _: &'static str,
        visitor: V,
    ) -> Result<V::Value, Refusal> {
        visitor.visit_newtype_struct(self)
    }

    fn deserialize_enum<V: Visitor<'de>>(
        self,
        _: &'static str,
        variants: &'static [&'static str],
        visitor: V,
    ) -> Result<V::Value, Refusal> {
        let count = variants.len();
        let variants_max = &self.search.variants_max;
        variants_max.set(variants_max.get().max(count));

        let variant = variants[(self.search.round + self.choose(count)) % count];
        visitor.visit_enum(Variant(variant, self.child(variant)))
    }

    fn is_human_readable(&self) -> bool {
        !self.search.is_binary
    }
}

/// The elements of a collection or struct.
struct Elements<'a> {
    parent: Filler<'a>,
    remaining: usize,
}

impl<'de> SeqAccess<'de> for Elements<'_> {
    type Error = Refusal;

    fn next_element_seed<S: DeserializeSeed<'de>>(
        &mut self,
        seed: S,
    ) -> Result<Option<S::Value>, Refusal> {
        if self.remaining == 0 {
            return Ok(None);
        }
        self.remaining -= 1;
        seed.deserialize(self.parent.child(self.remaining))
            .map(Some)
    }
}

impl<'de> MapAccess<'de> for Elements<'_> {
    type Error = Refusal;

    fn next_key_seed<S: DeserializeSeed<'de>>(
        &mut self,
        seed: S,
    ) -> Result<Option<S::Value>, Refusal> {
        self.next_element_seed(seed)
    }

    fn next_value_seed<S: DeserializeSeed<'de>>(&mut self, seed: S) -> Result<S::Value, Refusal> {
        seed.deserialize(self.parent.child("value"))
    }
}

/// The name of a variant, and the source of its data.
struct Variant<'a>(&'static str, Filler<'a>);

impl<'a, 'de> EnumAccess<'de> for Variant<'a> {
    type Error = Refusal;
    type Variant = Filler<'a>;

    fn variant_seed<S: DeserializeSeed<'de>>(
        self,
        seed: S,
    ) -> Result<(S::Value, Filler<'a>), Refusal> {
        let name = StrDeserializer::<Refusal>::new(self.0);
        Ok((seed.deserialize(name)?, self.1))
    }
}

impl<'de> VariantAccess<'de> for Filler<'_> {
    type Error = Refusal;

    fn unit_variant(self) -> Result<(), Refusal> {
        Ok(())
    }

    fn newtype_variant_seed<S: DeserializeSeed<'de>>(self, seed: S) -> Result<S::Value, Refusal> {
        seed.deserialize(self)
    }

    fn tuple_variant<V: Visitor<'de>>(
        self,
        length: usize,
        visitor: V,
    ) -> Result<V::Value, Refusal> {
        self.deserialize_tuple(length, visitor)
    }

    fn struct_variant<V: Visitor<'de>>(
        self,
        fields: &'static [&'static str],
        visitor: V,
    ) -> Result<V::Value, Refusal> {
        self.deserialize_tuple(fields.len(), visitor)
    }
}
