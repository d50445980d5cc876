//! The host profile: HOST-RESOURCES-MIB and Net-SNMP's UCD-SNMP-MIB.

use super::agent::{Agent, distinct, is_placeholder, number, text};
use crate::error::RunError;
use crate::polling::env::Env;
use crate::polling::sample::Sample;
use peermon_model::Unit::{self, Bytes, Count};

const HOST: &[u32] = &[1, 3, 6, 1, 2, 1, 25];
const UCD: &[u32] = &[1, 3, 6, 1, 4, 1, 2021];
const FIXED_DISK: &[u32] = &[1, 3, 6, 1, 2, 1, 25, 2, 1, 4];
const FLASH_MEMORY: &[u32] = &[1, 3, 6, 1, 2, 1, 25, 2, 1, 9];
const UNKNOWN_BLOCKS: i32 = -1;

/// The metric, its help text, its unit, its MIB, the rest of its OID, and a factor.
type Scalar = (
    &'static str,
    &'static str,
    Unit,
    &'static [u32],
    &'static [u32],
    f64,
);

#[rustfmt::skip]
const SCALARS: &[Scalar] = &[
    ("host.users", "User sessions.", Count, HOST, &[1, 5, 0], 1.0),
    ("host.procs", "Processes.", Count, HOST, &[1, 6, 0], 1.0),
    ("host.mem.total", "Installed memory.", Bytes, HOST, &[2, 2, 0], 1024.0),
    ("host.mem.available", "Memory available to new programs.", Bytes, UCD, &[4, 27, 0], 1024.0),
    ("host.load.1", "One-minute load average.", Count, UCD, &[10, 1, 3, 1], 1.0),
    ("host.load.5", "Five-minute load average.", Count, UCD, &[10, 1, 3, 2], 1.0),
    ("host.load.15", "Fifteen-minute load average.", Count, UCD, &[10, 1, 3, 3], 1.0),
];

pub(super) async fn poll(agent: &Agent, env: &Env) -> Result<(), RunError> {
    for &(metric, help, unit, mib, rest, factor) in SCALARS {
        let value = agent.get(&[mib, rest].concat()).await?;
        let value = value.as_ref().and_then(number);
        // Agents that do not know a value send a negative one, or no memory.
        let is_known = |value: &f64| *value > 0.0 || (*value == 0.0 && metric != "host.mem.total");
        if let Some(value) = value.filter(is_known) {
            env.push(Sample::gauge(metric, unit, value * factor).help(help))?;
        }
    }

    let percentages = agent.walk(HOST, &[3, 3, 1, 2]).await?;
    let percentages = percentages.values().filter_map(number);
    let percentages: Vec<_> = percentages.filter(|p| (0.0..=100.0).contains(p)).collect();
    if !percentages.is_empty() {
        let mean = percentages.iter().sum::<f64>() / percentages.len() as f64;
        let busy = Sample::gauge("host.cpu.busy", Unit::Ratio, mean / 100.0);
        env.push(busy.help("Fraction of CPU time that was not idle in the last minute."))?;
    }
    file_systems(agent, env).await
}

async fn file_systems(agent: &Agent, env: &Env) -> Result<(), RunError> {
    let types = agent.walk(HOST, &[2, 3, 1, 2]).await?;
    let names = agent.walk(HOST, &[2, 3, 1, 3]).await?;
    let block_sizes = agent.walk(HOST, &[2, 3, 1, 4]).await?;
    let disks = types.iter().filter_map(|(index, kind)| {
        let name = text(names.get(index)?)?;
        [FIXED_DISK, FLASH_MEMORY]
            .contains(&kind.as_oid()?.arcs())
            .then_some((index, name))
    });
    let disks = distinct(disks.collect());

    for (metric, help, column) in [
        ("host.fs.size", "Size of the file system.", 5),
        ("host.fs.used", "Space in use on the file system.", 6),
    ] {
        let counts = agent.walk(HOST, &[2, 3, 1, column]).await?;
        for (index, mount) in &disks {
            // Some agents overflow the signed count on a large file system.
            let blocks = counts.get(*index).filter(|value| !is_placeholder(value));
            let blocks = blocks.and_then(async_snmp::Value::as_i32);
            let blocks = blocks.filter(|blocks| *blocks != UNKNOWN_BLOCKS);
            let size = block_sizes.get(*index).and_then(number);
            if let Some((blocks, size)) = blocks.zip(size.filter(|size| *size > 0.0)) {
                let bytes = f64::from(blocks.cast_unsigned()) * size;
                let sample = Sample::gauge(metric, Bytes, bytes);
                env.push(sample.help(help).label("mount", mount))?;
            }
        }
    }
    Ok(())
}
