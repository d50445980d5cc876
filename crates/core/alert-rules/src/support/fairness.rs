//! The order in which alerts get a limited resource, so that no producer can crowd out another.

use peermon_api::Alert;
use peermon_model::Principal;
use std::collections::BTreeMap;

/// How much of a limited resource one item needs, and which producer is charged.
#[derive(Clone, Copy, Debug)]
pub struct Claim<'a> {
    /// The producer that is charged for the item, or `None` for the host. See [`Alert::producer`].
    pub(crate) producer: Option<&'a Principal>,
    pub(crate) weight: usize,
}

impl<'a> From<&'a Alert> for Claim<'a> {
    fn from(alert: &'a Alert) -> Self {
        Claim {
            producer: alert.producer.as_ref(),
            weight: 1,
        }
    }
}

/// Orders `items` so that the list can be cut off fairly at any point. The host's items come first. The other producers
/// then take turns, so that their total weights stay about equal. The items of one producer keep their order. `claim`
/// returns an item's producer and weight.
pub fn interleave<T>(items: Vec<T>, claim: impl Fn(&T) -> Claim<'_>) -> Vec<T> {
    let mut used = BTreeMap::<_, usize>::new();
    let mut turns = Vec::with_capacity(items.len());
    for (index, item) in items.iter().enumerate() {
        let Claim { producer, weight } = claim(item);
        let total = used.entry(producer).or_default();
        *total += weight;
        turns.push((producer.map(|name| (*total, name)), index));
    }
    turns.sort_unstable();

    let order: Vec<_> = turns.into_iter().map(|(_, index)| index).collect();
    let mut items: Vec<_> = items.into_iter().map(Some).collect();
    order
        .into_iter()
        .filter_map(|index| items[index].take())
        .collect()
}

/// The number of alerts that a limit left out, by producer.
#[derive(Clone, Debug, Default)]
pub struct Excess(BTreeMap<Option<Principal>, usize>);

impl Excess {
    /// Adds one to the count for the producer of `alert`, an alert that a limit has left out.
    pub fn add(&mut self, alert: &Alert) {
        *self.0.entry(alert.producer.clone()).or_default() += 1;
    }

    /// Returns one text per producer that says how many of its alerts were left out, such as `12 alerts of user ann`.
    pub fn describe(&self) -> impl Iterator<Item = String> {
        self.0.iter().map(|(producer, count)| {
            let producer = producer.as_ref().unwrap_or(&Principal::Host).describe();
            format!("{count} alerts of {producer}")
        })
    }
}
