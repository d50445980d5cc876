//! Predicts the duration of a transfer.

use crate::api::{EstimateTransfer, TransferEstimate};
use crate::link::name_and_address;
use crate::store::{Store, carried_data, median};
use peermon_api::{Caller, ChooseAddress, Error, find_node};
use peermon_runtime::{Context, is_live, now};
use std::sync::Arc;
use std::time::Duration;

/// For this long after a test, the vitals may still show the test's own traffic.
const SETTLING_TIME: Duration = Duration::from_secs(5);

pub(crate) async fn estimate(
    (cx, store): (Context, Arc<Store>),
    _: Caller,
    request: EstimateTransfer,
) -> Result<TransferEstimate, Error> {
    let EstimateTransfer { a, b, bytes } = request;
    if !(1.0..1e21).contains(&bytes) {
        return Err(Error::BadRequest(
            "invalid size; give one such as 500G".into(),
        ));
    }

    let table = cx.host.table();
    let (a_name, a_address) = name_and_address(&table, &a);
    let (b_name, mut b_address) = name_and_address(&table, &b);
    if a_address.is_none() && b_address.is_none() {
        b_address = destination(&cx, &a, &b).await;
    }
    let tests = store
        .between(&a_name, &b_name, [a_address, b_address])
        .await;
    let measured = || tests.iter().filter_map(|test| test.forward_bits_per_second);
    if measured().next().is_some_and(|rate| !carried_data(rate)) {
        return Err(Error::Unavailable(format!(
            "the latest test carried no data from {a} to {b}; run `peermon path {a} {b}` to see why"
        )));
    }
    let rates = || measured().filter(|rate| carried_data(*rate));
    let typical = median(rates()).ok_or_else(|| {
        Error::NotFound(format!(
            "no test has measured {a} to {b}; run `peermon path {a} {b}` first"
        ))
    })?;
    let latest = tests[0].time;

    let other = [(&a_name, "net.tx.rate"), (&b_name, "net.rx.rate")]
        .into_iter()
        .filter_map(|(name, vital)| {
            let node = find_node(&table, name).ok().filter(|node| is_live(node))?;
            Some(node.record.vital(&node.vitals, vital)? * 8.0)
        })
        .reduce(f64::max)
        .filter(|_| now().since(latest) > SETTLING_TIME);

    let bits = bytes * 8.0;
    let expected = share(typical, other);
    Ok(TransferEstimate {
        seconds: bits / expected,
        min_seconds: bits / rates().fold(typical, f64::max),
        max_seconds: bits / share(rates().fold(typical, f64::min), other),
        bits_per_second: expected,
        other_bits_per_second: other,
        capped: tests[0].capped,
        tests: tests.len(),
        latest,
    })
}

/// Returns the address to which a transfer from `a` to `b` would go, if both are running members.
async fn destination(cx: &Context, a: &str, b: &str) -> Option<std::net::IpAddr> {
    let table = cx.host.table();
    let [a, b] = [a, b].map(|name| Some(find_node(&table, name).ok()?.record.id));
    let request = ChooseAddress {
        node: b?,
        prefer: None,
        ip_version: None,
    };
    Some(cx.peer_call(a?, &request).await.ok()?.address)
}

/// Returns what other traffic leaves of `rate`. TCP gets about half even on a full path.
fn share(rate: f64, other: Option<f64>) -> f64 {
    (rate - other.unwrap_or(0.0)).max(rate / 2.0)
}

#[cfg(test)]
mod tests {
    #[test]
    fn other_traffic_takes_at_most_half() {
        assert_eq!(
            [None, Some(30.0), Some(500.0)].map(|other| super::share(100.0, other)),
            [100.0, 70.0, 50.0]
        );
    }
}
