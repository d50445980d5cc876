//! Signal handling shared by long-running commands.

use signal_hook::consts::{SIGHUP, SIGINT, SIGTERM};

/// Returns SIGHUP, SIGINT and SIGTERM, except those inherited as ignored (as under `nohup`).
pub(crate) fn termination_signals() -> impl Iterator<Item = i32> {
    let status = std::fs::read_to_string("/proc/self/status").unwrap_or_default();
    let ignored = status
        .lines()
        .find_map(|l| u64::from_str_radix(l.strip_prefix("SigIgn:")?.trim(), 16).ok())
        .unwrap_or(0);
    [SIGHUP, SIGINT, SIGTERM]
        .into_iter()
        .filter(move |signal| ignored >> (signal - 1) & 1 == 0)
}
