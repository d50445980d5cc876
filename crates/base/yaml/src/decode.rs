//! Decodes a part of a document into a type.

use crate::document::{Node, Tree};
use serde::de::{self, DeserializeOwned, DeserializeSeed, Deserializer, IntoDeserializer, Visitor};
use std::marker::PhantomData;

impl Node<'_> {
    /// Decodes the value, or reports its first mistake at the innermost field.
    ///
    /// A field without a value counts as missing. An unknown one is passed to [`Node::unknown`] and
    /// skipped. `T` must not use `#[serde(flatten)]`, which hides the names and types of fields.
    pub fn decode<T: DeserializeOwned>(&self) -> Option<T> {
        self.decode_with(PhantomData)
    }

    /// Like [`Node::decode`], with a seed.
    pub fn decode_with<'de, S: DeserializeSeed<'de>>(&self, seed: S) -> Option<S::Value> {
        match seed.deserialize(Decoder(self)) {
            Err(Error::Reported) => None,
            result => self.check(result),
        }
    }
}

#[derive(Debug, thiserror::Error)]
enum Error {
    #[error("{0}")]
    New(String),
    #[error("it is invalid")]
    Reported,
}

impl de::Error for Error {
    fn custom<T: std::fmt::Display>(message: T) -> Error {
        Error::New(message.to_string())
    }
}

struct Decoder<'a>(&'a Node<'a>);

impl Decoder<'_> {
    fn read<T>(&self, read: impl FnOnce() -> Option<T>) -> Result<T, Error> {
        self.0.flawless(read).ok_or(Error::Reported)
    }

    fn number<T: std::str::FromStr>(&self, message: &str) -> Result<T, Error> {
        let number = match &self.0.tree.value {
            Tree::Text(text) | Tree::Other(text) => text.parse().ok(),
            _ => None,
        };
        number.ok_or_else(|| Error::New(message.into()))
    }
}

/// Defines methods that differ only in their names.
macro_rules! methods {
    ($($name:ident)* => |$this:ident, $visitor:ident| $body:expr) => {$(
        fn $name<V: Visitor<'de>>($this, $visitor: V) -> Result<V::Value, Error> {
            $body
        }
    )*};
}

impl<'de> Deserializer<'de> for Decoder<'_> {
    type Error = Error;

    methods!(deserialize_bool => |self, v| v.visit_bool(self.read(|| self.0.flag())?));
    methods!(deserialize_i8 deserialize_i16 deserialize_i32 deserialize_i64
        deserialize_u8 deserialize_u16 deserialize_u32 deserialize_u64
        => |self, v| v.visit_i64(self.number("expected an integer")?));
    methods!(deserialize_f32 deserialize_f64
        => |self, v| v.visit_f64(self.number("expected a number")?));
    methods!(deserialize_str deserialize_string
        => |self, v| v.visit_string(self.read(|| self.0.text())?));

    fn deserialize_any<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        match self.0.tree.value {
            Tree::Null => visitor.visit_unit(),
            Tree::List(_) => self.deserialize_seq(visitor),
            Tree::Map(_) => self.deserialize_map(visitor),
            Tree::Text(_) | Tree::Other(_) => self.deserialize_str(visitor),
        }
    }

    fn deserialize_option<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        match self.0.is_null() {
            true => visitor.visit_none(),
            false => visitor.visit_some(self),
        }
    }

    fn deserialize_seq<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        visitor.visit_seq(Children(self.read(|| Some(self.0.items()))?.into_iter()))
    }

    fn deserialize_map<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        visitor.visit_map(Children(self.read(|| Some(self.0.entries()))?.into_iter()))
    }

    fn deserialize_struct<V: Visitor<'de>>(
        self,
        _: &str,
        fields: &[&str],
        visitor: V,
    ) -> Result<V::Value, Error> {
        let mut entries = self.read(|| Some(self.0.entries()))?;
        for (_, node) in entries.extract_if(.., |(name, _)| !fields.contains(name)) {
            node.unknown();
        }
        entries.retain(|(_, node)| !node.is_null());
        visitor.visit_map(Children(entries.into_iter()))
    }

    fn deserialize_enum<V: Visitor<'de>>(
        self,
        _: &str,
        _: &[&str],
        visitor: V,
    ) -> Result<V::Value, Error> {
        visitor.visit_enum(self.read(|| self.0.text())?.into_deserializer())
    }

    fn deserialize_newtype_struct<V: Visitor<'de>>(
        self,
        _: &str,
        visitor: V,
    ) -> Result<V::Value, Error> {
        visitor.visit_newtype_struct(self)
    }

    serde::forward_to_deserialize_any! {
        char bytes byte_buf unit unit_struct tuple tuple_struct identifier ignored_any
    }
}

/// The rest of a list or map.
struct Children<T>(std::vec::IntoIter<T>);

impl<'de> de::SeqAccess<'de> for Children<Node<'_>> {
    type Error = Error;

    fn next_element_seed<S: DeserializeSeed<'de>>(
        &mut self,
        seed: S,
    ) -> Result<Option<S::Value>, Error> {
        let decode = |node: Node<'_>| node.decode_with(seed).ok_or(Error::Reported);
        self.0.next().map(decode).transpose()
    }
}

impl<'de> de::MapAccess<'de> for Children<(&str, Node<'_>)> {
    type Error = Error;

    fn next_key_seed<S: DeserializeSeed<'de>>(
        &mut self,
        seed: S,
    ) -> Result<Option<S::Value>, Error> {
        let key = self.0.as_slice().first().map(|(key, _)| *key);
        key.map(|key| seed.deserialize(key.into_deserializer()))
            .transpose()
    }

    fn next_value_seed<S: DeserializeSeed<'de>>(&mut self, seed: S) -> Result<S::Value, Error> {
        let (_, node) = self.0.next().expect("a value is read after its key");
        node.decode_with(seed).ok_or(Error::Reported)
    }
}
