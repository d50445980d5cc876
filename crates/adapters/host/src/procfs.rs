//! Parsers for the formats of files in `/proc`.

use crate::error::CollectError;
use crate::text::{Text, lossy_str, parse_u64, split_fields};

/// Number of required CPU times. Old and emulated kernels lack those after idle.
const MODES_MIN: usize = 4;

/// The times in a `cpu` line of `/proc/stat`.
#[derive(Clone, Copy, Default, PartialEq, Debug)]
pub struct CpuTimes {
    /// Clock ticks by mode: user, nice, system, idle, iowait, irq, softirq, steal, guest and niced
    /// guest. Those that the kernel lacks are 0.
    pub ticks: [u64; 10],
    /// The number of modes that the kernel reports.
    pub count: usize,
}

impl CpuTimes {
    /// Parses one of the [`cpu_lines`] of `stat`.
    ///
    /// # Errors
    ///
    /// Fails if a time is not an integer, or if there are fewer than four.
    pub fn parse(stat: &Text<'_>, line: &[u8]) -> Result<CpuTimes, CollectError> {
        let mut fields = split_fields(line);
        let label = fields.next().unwrap_or_default();
        let mut times = CpuTimes::default();
        for (i, ticks) in times.ticks.iter_mut().enumerate() {
            let field = fields.next();
            if field.is_none() && i >= MODES_MIN {
                break;
            }
            *ticks = stat.parse_u64(field, format_args!("{} time {}", lossy_str(label), i + 1))?;
            times.count = i + 1;
        }
        Ok(times)
    }
}

/// Returns the `cpu` lines of `/proc/stat`: the total, and then one for each online CPU.
pub fn cpu_lines<'a>(stat: &Text<'a>) -> impl Iterator<Item = &'a [u8]> + use<'a> {
    stat.lines().take_while(|line| line.starts_with(b"cpu"))
}

/// Returns the integer after `key` on the first line that starts with it, such as `intr` in
/// `/proc/stat`.
pub fn keyed_value(contents: &[u8], key: &[u8]) -> Option<u64> {
    let mut lines = contents.split(|byte| *byte == b'\n');
    let rest = lines.find_map(|line| line.strip_prefix(key))?;
    parse_u64(split_fields(rest).next()?)
}

/// Returns a size from `/proc/meminfo` in bytes. `key` includes the colon, as in `MemTotal:`.
pub fn meminfo_bytes(meminfo: &[u8], key: &[u8]) -> Option<u64> {
    keyed_value(meminfo, key)?.checked_mul(1024)
}

/// Returns a counter from `/proc/net/snmp`, which has a line of names and a line of values for each
/// protocol. `protocol` includes the colon, as in `Udp:`.
pub fn snmp_counter(snmp: &[u8], protocol: &[u8], name: &[u8]) -> Option<u64> {
    let lines = snmp.split(|byte| *byte == b'\n');
    let mut pair = lines.filter_map(|line| line.strip_prefix(protocol));
    let column = split_fields(pair.next()?).position(|field| field == name)?;
    parse_u64(split_fields(pair.next()?).nth(column)?)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn values_are_found_by_name() {
        let meminfo = b"MemTotal:  4 kB\nMemAvailable:  2 kB\n";
        assert_eq!(meminfo_bytes(meminfo, b"MemAvailable:"), Some(2048));
        assert_eq!(meminfo_bytes(meminfo, b"SwapTotal:"), None);

        let snmp = b"Tcp: InErrs\nTcp: 1\nUdp: NoPorts RcvbufErrors\nUdp: 2 3\n";
        assert_eq!(snmp_counter(snmp, b"Udp:", b"RcvbufErrors"), Some(3));
        assert_eq!(snmp_counter(snmp, b"Udp:", b"InErrs"), None);
    }
}
