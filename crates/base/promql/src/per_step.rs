//! A list with one item for each step, which needs no allocation in an instant query.

use serde::{Deserialize, Deserializer, Serialize, Serializer};
use std::ops::{Deref, DerefMut};

/// One item for each step of a grid.
#[derive(Clone, Debug)]
pub(crate) enum PerStep<T> {
    One([T; 1]),
    Any(Vec<T>),
}

impl<T: Clone> PerStep<T> {
    #[inline]
    pub(crate) fn filled(item: T, steps: usize) -> PerStep<T> {
        match steps {
            1 => PerStep::One([item]),
            _ => PerStep::Any(vec![item; steps]),
        }
    }
}

impl<T> FromIterator<T> for PerStep<T> {
    #[inline]
    fn from_iter<I: IntoIterator<Item = T>>(items: I) -> PerStep<T> {
        let mut items = items.into_iter();
        if items.size_hint() == (1, Some(1))
            && let Some(only) = items.next()
        {
            return PerStep::One([only]);
        }
        PerStep::Any(items.collect())
    }
}

impl<T> Deref for PerStep<T> {
    type Target = [T];

    #[inline]
    fn deref(&self) -> &[T] {
        match self {
            PerStep::One(only) => only,
            PerStep::Any(all) => all,
        }
    }
}

impl<T> DerefMut for PerStep<T> {
    #[inline]
    fn deref_mut(&mut self) -> &mut [T] {
        match self {
            PerStep::One(only) => only,
            PerStep::Any(all) => all,
        }
    }
}

impl<T: PartialEq> PartialEq for PerStep<T> {
    fn eq(&self, other: &PerStep<T>) -> bool {
        **self == **other
    }
}

impl Serialize for PerStep<f64> {
    fn serialize<S: Serializer>(&self, encoder: S) -> Result<S::Ok, S::Error> {
        peermon_api::packed::serialize(self, encoder)
    }
}

impl<'de> Deserialize<'de> for PerStep<f64> {
    fn deserialize<D: Deserializer<'de>>(decoder: D) -> Result<Self, D::Error> {
        peermon_api::packed::deserialize(decoder).map(PerStep::Any)
    }
}
