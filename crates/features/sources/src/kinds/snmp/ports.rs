//! The interface profile: the tables of IF-MIB.

use super::agent::{Agent, distinct, dotted, number, text};
use super::counters::{Counters, Growth};
use crate::error::RunError;
use crate::polling::env::Env;
use crate::polling::sample::Sample;
use peermon_model::Unit;

const IF_TABLE: &[u32] = &[1, 3, 6, 1, 2, 1, 2, 2, 1];
const IF_X_TABLE: &[u32] = &[1, 3, 6, 1, 2, 1, 31, 1, 1, 1];

/// The metric, its help text, its 32-bit column and its 64-bit column.
const COUNTERS: &[(&str, &str, u32, Option<u32>)] = &[
    ("port.rx.bytes", "Bytes received.", 10, Some(6)),
    ("port.tx.bytes", "Bytes sent.", 16, Some(10)),
    ("port.rx.drops", "Received packets discarded.", 13, None),
    ("port.tx.drops", "Outgoing packets discarded.", 19, None),
    ("port.rx.errors", "Packets received with errors.", 14, None),
    (
        "port.tx.errors",
        "Packets not sent due to errors.",
        20,
        None,
    ),
];

pub(super) async fn poll(
    agent: &Agent,
    counters: &mut Counters,
    env: &Env,
) -> Result<(), RunError> {
    let descriptions = agent.walk(IF_TABLE, &[2]).await?;
    let speeds = agent.walk(IF_TABLE, &[5]).await?;
    let states = agent.walk(IF_TABLE, &[8]).await?;
    let names = agent.walk(IF_X_TABLE, &[1]).await?;
    let megabits = agent.walk(IF_X_TABLE, &[15]).await?;
    let aliases = agent.walk(IF_X_TABLE, &[18]).await?;
    if states.is_empty() {
        env.warn("the agent shows no interfaces; check its view, or set `profile`");
    }

    let ports = states.keys().map(|index| {
        let name = [&names, &descriptions].map(|column| column.get(index).and_then(text));
        let name = name.into_iter().flatten().next();
        (index, name.unwrap_or_else(|| dotted(index)))
    });
    let ports = distinct(ports.collect());
    let is_up = |index: &Vec<u32>| states[index].as_i32() == Some(1);
    let speed = |index: &Vec<u32>| {
        let [bits, megabits] =
            [&speeds, &megabits].map(|column| column.get(index).and_then(number));
        bytes_per_second(bits, megabits)
    };

    for (index, port) in &ports {
        let up = Sample::gauge("port.up", Unit::None, f64::from(u8::from(is_up(index))));
        let mut up = up.help("1 if the port can pass packets.");
        // Only here, so that editing an alias does not split the history of the counters.
        if let Some(alias) = aliases.get(*index).and_then(text) {
            up = up.label("alias", alias);
        }
        env.push(up.label("port", port))?;
        if let Some(speed) = speed(index) {
            let speed = Sample::gauge("port.speed", Unit::BytesPerSecond, speed);
            env.push(speed.help("Link speed.").label("port", port))?;
        }
    }

    for &(metric, help, narrow, wide) in COUNTERS {
        let is_bytes = wide.is_some();
        let wide = match wide {
            Some(column) => agent.walk(IF_X_TABLE, &[column]).await?,
            None => Default::default(),
        };
        // Only the 32-bit counter shows whether the 64-bit one is maintained.
        let narrow = agent.walk(IF_TABLE, &[narrow]).await?;

        let interval = env.spec().interval.as_secs_f64();
        let can_wrap = |index| speed(index).is_some_and(|s| s * interval > f64::from(u32::MAX));
        let mut has_fast_narrow = false;
        let unit = if is_bytes { Unit::Bytes } else { Unit::Count };
        for (index, port) in &ports {
            let key = (metric, port.as_str());
            let growth = if is_bytes {
                Growth::Bytes(speed(index))
            } else {
                Growth::Packets(speed(index))
            };
            let total = counters.total_of_either(key, wide.get(*index), narrow.get(*index), growth);
            if let Some(total) = total {
                let sample = Sample::counter(metric, unit, total);
                env.push(sample.help(help).label("port", port))?;
            }
            has_fast_narrow |=
                is_bytes && is_up(index) && can_wrap(index) && counters.is_narrow(key);
        }
        if has_fast_narrow {
            env.warn("32-bit counters can wrap between polls; use version 2c or 3, or poll faster");
        }
    }
    Ok(())
}

/// Combines ifSpeed, which ends at 4.3 Gbit/s, and ifHighSpeed, which is too coarse for slow links.
fn bytes_per_second(bits: Option<f64>, megabits: Option<f64>) -> Option<f64> {
    // Some D-Link switches repeat ifSpeed in ifHighSpeed.
    let megabits = megabits.filter(|megabits| *megabits >= 20.0 && Some(*megabits) != bits);
    let bits = megabits.map(|megabits| megabits * 1e6).or(bits)?;
    (bits > 0.0).then_some(bits / 8.0)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn speed_comes_from_the_plausible_column() {
        for (bits, megabits, expected) in [
            (4_294_967_295.0, Some(1e4), Some(1.25e9)),
            (1_544_000.0, Some(2.0), Some(193_000.0)),
            (1e8, Some(1e8), Some(1.25e7)),
            (1e8, None, Some(1.25e7)),
            (0.0, Some(0.0), None),
        ] {
            assert_eq!(bytes_per_second(Some(bits), megabits), expected);
        }
    }
}
