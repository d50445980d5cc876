//! Limits the memory that a message takes once it is decoded.
//!
//! The size of a message does not bound that well enough: an empty string is one byte in MessagePack
//! and 24 in memory, and a map with one entry takes several hundred. [`Limited`] wraps each of
//! serde's decoding traits, and adds up an estimate for every collection and string. It also
//! applies [`known`](crate::known) to every struct and enum.

use crate::known::{Declaration, KnownFields, KnownVariants};
use serde::de::{
    self, DeserializeSeed, Deserializer, EnumAccess, MapAccess, SeqAccess, VariantAccess, Visitor,
};
use std::cell::Cell;
use std::fmt;

/// The smallest heap allocation, including the allocator's own data.
const ALLOCATION_BYTES: usize = 32;
/// The elements for which a `Vec` first allocates.
const VEC_CAPACITY_MIN: usize = 4;
/// The entries for which a `BTreeMap` first allocates.
const MAP_CAPACITY_MIN: usize = 11;
/// The memory of a [packed](crate::packed) list per encoded byte. A small integer grows from 1 to 8.
const UNPACKED_BYTES_PER_BYTE: usize = 2;

/// The state of the decoding of one message.
pub(crate) struct Allowance {
    /// The bytes that the message may still take, or `None` if it has exceeded them.
    left: Cell<Option<usize>>,
    has_unknown: Cell<bool>,
}

impl Allowance {
    pub(crate) fn new(bytes: usize) -> Self {
        Allowance {
            left: Cell::new(Some(bytes)),
            has_unknown: Cell::new(false),
        }
    }

    pub(crate) fn is_exceeded(&self) -> bool {
        self.left.get().is_none()
    }

    /// Returns whether a field was skipped or a variant was replaced.
    pub(crate) fn has_unknown(&self) -> bool {
        self.has_unknown.get()
    }

    fn declare(&self, name: &'static str, members: &'static [&'static str]) -> Declaration<'_> {
        Declaration {
            name,
            members,
            has_unknown: &self.has_unknown,
        }
    }

    /// Makes `inner` fail when the allowance is exceeded.
    pub(crate) fn limit<T>(&self, inner: T) -> Limited<'_, T> {
        Limited {
            inner,
            allowance: self,
            is_collection: false,
            is_first: true,
        }
    }

    fn limit_collection<T>(&self, inner: T) -> Limited<'_, T> {
        Limited {
            is_collection: true,
            ..self.limit(inner)
        }
    }

    fn take<E: de::Error>(&self, bytes: usize) -> Result<(), E> {
        let left = self.left.get().and_then(|left| left.checked_sub(bytes));
        self.left.set(left);
        left.map(drop).ok_or_else(|| E::custom("too large"))
    }
}

/// A deserializer, or one of its parts, that takes from an [`Allowance`].
pub(crate) struct Limited<'a, T> {
    inner: T,
    allowance: &'a Allowance,
    /// False for structs and tuples, whose fields are part of their own size.
    is_collection: bool,
    is_first: bool,
}

impl<T> Limited<'_, T> {
    /// Accounts for an element of type `V`, in a collection that starts with room for `capacity`.
    fn take_element<V, E: de::Error>(&self, capacity: usize) -> Result<(), E> {
        match (self.is_collection, self.is_first) {
            (false, _) => Ok(()),
            (true, true) => self.allowance.take(capacity * size_of::<V>()),
            (true, false) => self.allowance.take(size_of::<V>()),
        }
    }
}

/// Forwards methods whose values allocate nothing, or no more than their encoded size.
macro_rules! forward_scalars {
    ($($method:ident)*) => {$(
        fn $method<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Self::Error> {
            self.inner.$method(visitor)
        }
    )*};
}

/// Forwards methods whose values contain other values, and wraps the visitor with `$limit`.
macro_rules! forward_containers {
    ($limit:ident: $($method:ident($($name:ident: $type:ty),*))*) => {$(
        fn $method<V: Visitor<'de>>(
            self,
            $($name: $type,)*
            visitor: V,
        ) -> Result<V::Value, Self::Error> {
            self.inner.$method($($name,)* self.allowance.$limit(visitor))
        }
    )*};
}

macro_rules! forward_visits {
    ($($method:ident($($name:ident: $type:ty)?))*) => {$(
        fn $method<E: de::Error>(self $(, $name: $type)?) -> Result<Self::Value, E> {
            self.inner.$method($($name)?)
        }
    )*};
}

impl<'de, D: Deserializer<'de>> Deserializer<'de> for Limited<'_, D> {
    type Error = D::Error;

    forward_scalars! {
        deserialize_bool deserialize_char deserialize_f32 deserialize_f64
        deserialize_i8 deserialize_i16 deserialize_i32 deserialize_i64 deserialize_i128
        deserialize_u8 deserialize_u16 deserialize_u32 deserialize_u64 deserialize_u128
        deserialize_str deserialize_unit deserialize_identifier deserialize_ignored_any
    }

    forward_containers! {
        limit_collection: deserialize_any() deserialize_seq() deserialize_map()
    }

    forward_containers! {
        limit:
        deserialize_bytes()
        deserialize_byte_buf()
        deserialize_option()
        deserialize_unit_struct(name: &'static str)
        deserialize_newtype_struct(name: &'static str)
        deserialize_tuple(length: usize)
        deserialize_tuple_struct(name: &'static str, length: usize)
    }

    fn deserialize_struct<V: Visitor<'de>>(
        self,
        name: &'static str,
        fields: &'static [&'static str],
        visitor: V,
    ) -> Result<V::Value, D::Error> {
        let declaration = self.allowance.declare(name, fields);
        let visitor = KnownFields(declaration, self.allowance.limit(visitor));
        self.inner.deserialize_struct(name, fields, visitor)
    }

    fn deserialize_enum<V: Visitor<'de>>(
        self,
        name: &'static str,
        variants: &'static [&'static str],
        visitor: V,
    ) -> Result<V::Value, D::Error> {
        let declaration = self.allowance.declare(name, variants);
        let visitor = KnownVariants(declaration, self.allowance.limit(visitor));
        self.inner.deserialize_enum(name, variants, visitor)
    }

    fn deserialize_string<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, D::Error> {
        self.allowance.take::<D::Error>(ALLOCATION_BYTES)?;
        self.inner.deserialize_string(visitor)
    }

    fn is_human_readable(&self) -> bool {
        self.inner.is_human_readable()
    }
}

impl<'de, V: Visitor<'de>> Visitor<'de> for Limited<'_, V> {
    type Value = V::Value;

    fn expecting(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.inner.expecting(formatter)
    }

    // The other methods for numbers and characters call these by default.
    forward_visits! {
        visit_bool(value: bool) visit_f64(value: f64)
        visit_i64(value: i64) visit_i128(value: i128) visit_u64(value: u64) visit_u128(value: u128)
        visit_str(value: &str) visit_borrowed_str(value: &'de str) visit_string(value: String)
        visit_none() visit_unit()
    }

    fn visit_bytes<E: de::Error>(self, bytes: &[u8]) -> Result<V::Value, E> {
        let unpacked = bytes.len().saturating_mul(UNPACKED_BYTES_PER_BYTE);
        self.allowance.take::<E>(unpacked)?;
        self.inner.visit_bytes(bytes)
    }

    fn visit_some<D: Deserializer<'de>>(self, inner: D) -> Result<V::Value, D::Error> {
        self.inner.visit_some(self.allowance.limit(inner))
    }

    fn visit_newtype_struct<D: Deserializer<'de>>(self, inner: D) -> Result<V::Value, D::Error> {
        self.inner.visit_newtype_struct(self.allowance.limit(inner))
    }

    fn visit_seq<A: SeqAccess<'de>>(self, access: A) -> Result<V::Value, A::Error> {
        self.inner.visit_seq(Limited {
            is_collection: self.is_collection,
            ..self.allowance.limit(access)
        })
    }

    fn visit_map<A: MapAccess<'de>>(self, access: A) -> Result<V::Value, A::Error> {
        self.inner.visit_map(Limited {
            is_collection: self.is_collection,
            ..self.allowance.limit(access)
        })
    }

    fn visit_enum<A: EnumAccess<'de>>(self, access: A) -> Result<V::Value, A::Error> {
        self.inner.visit_enum(self.allowance.limit(access))
    }
}

impl<'de, S: DeserializeSeed<'de>> DeserializeSeed<'de> for Limited<'_, S> {
    type Value = S::Value;

    fn deserialize<D: Deserializer<'de>>(self, inner: D) -> Result<S::Value, D::Error> {
        self.inner.deserialize(self.allowance.limit(inner))
    }
}

impl<'de, A: SeqAccess<'de>> SeqAccess<'de> for Limited<'_, A> {
    type Error = A::Error;

    fn next_element_seed<S: DeserializeSeed<'de>>(
        &mut self,
        seed: S,
    ) -> Result<Option<S::Value>, A::Error> {
        let element = self.inner.next_element_seed(self.allowance.limit(seed))?;
        if element.is_some() {
            self.take_element::<S::Value, A::Error>(VEC_CAPACITY_MIN)?;
            self.is_first = false;
        }
        Ok(element)
    }

    fn size_hint(&self) -> Option<usize> {
        self.inner.size_hint()
    }
}

impl<'de, A: MapAccess<'de>> MapAccess<'de> for Limited<'_, A> {
    type Error = A::Error;

    fn next_key_seed<S: DeserializeSeed<'de>>(
        &mut self,
        seed: S,
    ) -> Result<Option<S::Value>, A::Error> {
        let key = self.inner.next_key_seed(self.allowance.limit(seed))?;
        if key.is_some() {
            self.take_element::<S::Value, A::Error>(MAP_CAPACITY_MIN)?;
        }
        Ok(key)
    }

    fn next_value_seed<S: DeserializeSeed<'de>>(&mut self, seed: S) -> Result<S::Value, A::Error> {
        self.take_element::<S::Value, A::Error>(MAP_CAPACITY_MIN)?;
        self.is_first = false;
        self.inner.next_value_seed(self.allowance.limit(seed))
    }

    fn size_hint(&self) -> Option<usize> {
        self.inner.size_hint()
    }
}

impl<'a, 'de, A: EnumAccess<'de>> EnumAccess<'de> for Limited<'a, A> {
    type Error = A::Error;
    type Variant = Limited<'a, A::Variant>;

    fn variant_seed<S: DeserializeSeed<'de>>(
        self,
        seed: S,
    ) -> Result<(S::Value, Self::Variant), A::Error> {
        let (name, variant) = self.inner.variant_seed(seed)?;
        Ok((name, self.allowance.limit(variant)))
    }
}

impl<'de, A: VariantAccess<'de>> VariantAccess<'de> for Limited<'_, A> {
    type Error = A::Error;

    fn unit_variant(self) -> Result<(), A::Error> {
        self.inner.unit_variant()
    }

    fn newtype_variant_seed<S: DeserializeSeed<'de>>(self, seed: S) -> Result<S::Value, A::Error> {
        self.inner.newtype_variant_seed(self.allowance.limit(seed))
    }

    forward_containers! {
        limit: tuple_variant(length: usize)
    }

    fn struct_variant<V: Visitor<'de>>(
        self,
        fields: &'static [&'static str],
        visitor: V,
    ) -> Result<V::Value, A::Error> {
        let declaration = self.allowance.declare("", fields);
        let visitor = KnownFields(declaration, self.allowance.limit(visitor));
        self.inner.struct_variant(fields, visitor)
    }
}

#[cfg(test)]
mod tests {
    use crate::codec::{REQUEST_MEMORY_MAX, decode_request, decode_response, encode_request};
    use crate::{Call, Error, Route};
    use serde::{Deserialize, Serialize};
    use std::collections::BTreeMap;

    #[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
    enum Nested {
        Names(Vec<String>),
        Maps { maps: Option<Vec<Labels>> },
    }

    type Labels = BTreeMap<String, String>;

    fn maps(count: usize) -> Nested {
        let labels = Labels::from([(String::new(), String::new())]);
        let maps = Some(vec![labels; count]);
        Nested::Maps { maps }
    }

    /// A request that is sent with `ROUTES[ROUTE]`.
    #[derive(Debug, PartialEq, Serialize, Deserialize)]
    struct Request<const ROUTE: usize>(Nested);

    const ROUTES: [Route; 3] = [Route::peer("x"), Route::peer_binary("x"), Route::query("x")];
    const PEER: usize = 0;
    const PEER_BINARY: usize = 1;
    const QUERY: usize = 2;

    impl<const ROUTE: usize> Call for Request<ROUTE> {
        type Response = serde_json::Value;
        const ROUTE: Route = ROUTES[ROUTE];
    }

    fn round_trip<const ROUTE: usize>(message: Nested) -> Result<Nested, Error> {
        let bytes = encode_request(&Request::<ROUTE>(message))?;
        Ok(decode_request::<Request<ROUTE>>(&bytes)?.0)
    }

    #[test]
    fn small_request_that_decodes_to_a_large_one_is_refused() {
        let names = |count| Nested::Names(vec![String::new(); count]);
        for round_trip in [round_trip::<PEER>, round_trip::<PEER_BINARY>] {
            for small in [names(1_000), maps(1_000)] {
                assert_eq!(round_trip(small.clone()), Ok(small));
            }
            for large in [names(400_000), maps(40_000)] {
                let error = round_trip(large).err();
                assert!(matches!(error, Some(Error::TooMany(_))), "{error:?}");
            }
        }
    }

    #[test]
    fn deeply_nested_message_is_refused() {
        const ARRAY_OF_ONE: u8 = 0x91;
        let nested = |depth| [vec![ARRAY_OF_ONE; depth], vec![0]].concat();
        assert!(decode_response::<Request<PEER_BINARY>>(&nested(10)).is_ok());
        assert!(decode_response::<Request<PEER_BINARY>>(&nested(100_000)).is_err());
    }

    #[test]
    fn only_responses_from_peers_are_limited() {
        let json = format!("[{}0]", r#"{"":0},"#.repeat(100_000));
        assert!(json.len() < REQUEST_MEMORY_MAX);

        let from_peer = decode_response::<Request<PEER>>(json.as_bytes());
        assert!(matches!(from_peer, Err(Error::TooMany(_))));
        assert!(decode_response::<Request<QUERY>>(json.as_bytes()).is_ok());
    }
}
