//! Options for the node's identity, publishing rate and seeds.

use super::OptionSpec;
use super::common::{LONG_DURATIONS, path_or_empty, quoted, quoted_list};
use crate::config::input::{Input, format_duration, format_size};
use crate::config::{Seed, ValueSource};
use std::ops::RangeInclusive;
use std::time::Duration;

/// Maximum number of seeds. Each one is retried indefinitely, and a few are enough.
const JOIN_MAX: usize = 64;
const PERIODS: RangeInclusive<Duration> = Duration::from_millis(125)..=Duration::from_secs(16);
/// Valid bandwidth budgets, in bytes per second.
const BUDGETS: RangeInclusive<f64> = 500.0..=1e9;

pub(super) const LIST: &[OptionSpec] = &[
    OptionSpec {
        key: "name",
        help: "Node name, or \"\" to use the host name. Up to 63 letters, digits, dots, dashes\n\
               and underscores. Nodes are identified by ID, so duplicate names work but are\n\
               confusing.",
        reloadable: false,
        example: None,
        format: |c| quoted(c.name.as_ref().map_or("", |n| n.as_str())),
        apply: |c, i| {
            c.name = match i.text()? {
                "" => None,
                t => Some(t.parse().map_err(|e| format!("is invalid: {e}"))?),
            };
            Ok(())
        },
    },
    OptionSpec {
        key: "zone",
        help: "Zone of this node, such as a rack or site, with the same syntax as `name`. Nodes\n\
               gossip within their zone, and automatically selected relays connect the zones. An\n\
               unreachable zone is shown as stale rather than down. Use zones where links are\n\
               slow, expensive or unreliable.",
        reloadable: false,
        example: None,
        format: |c| quoted(c.zone.as_str()),
        apply: |c, i| {
            c.zone = i.text()?.parse().map_err(|e| format!("is invalid: {e}"))?;
            Ok(())
        },
    },
    OptionSpec {
        key: "state_dir",
        help: "Private directory (mode 0700) for the node key, cluster keys, incarnation and\n\
               known peers. Each daemon needs its own. If it is copied to another machine, one of\n\
               the two generates a new identity. The default for non-root users is\n\
               $XDG_STATE_HOME/peermon.",
        reloadable: false,
        example: None,
        format: |c| quoted(&c.state_dir.to_string_lossy()),
        apply: |c, i| {
            c.state_dir = i.path()?.ok_or("must not be empty")?;
            Ok(())
        },
    },
    OptionSpec {
        key: "period",
        help: "Interval for sampling and publishing vitals (125ms to 16s, a multiple of 1/64 s).\n\
               Use the same value on all nodes. A shorter period gives fresher values at\n\
               proportionally higher network and CPU cost. Failures are detected after two\n\
               periods.",
        reloadable: false,
        example: None,
        format: |c| quoted(&format_duration(c.period)),
        apply: |c, i| {
            c.period = i.duration(&PERIODS)?;
            Ok(())
        },
    },
    OptionSpec {
        key: "budget",
        help: "Gossip bandwidth budget in bytes per second (500B to 1GB), or \"0\" for no limit.\n\
               The cluster uses the median of all budgets and doubles its publishing interval, up\n\
               to 16s, until the traffic fits. This also slows failure detection. Large changes\n\
               in vitals are still sent immediately.",
        reloadable: false,
        example: None,
        format: |c| {
            quoted(&if c.budget == 0 {
                "0".to_string()
            } else {
                format_size(f64::from(c.budget))
            })
        },
        apply: |c, i| {
            c.budget = i.limit("0", |i| i.size(&BUDGETS))?.unwrap_or(0.0) as u32;
            Ok(())
        },
    },
    OptionSpec {
        key: "join",
        help: "Up to 64 seeds to contact at startup: ADDRESS, ADDRESS:PORT, HOST or HOST:PORT.\n\
               They are retried until they respond, and one is enough. Peers from earlier runs\n\
               are also tried. This node needs the cluster key, from `peermon join` or\n\
               cluster_key_file.",
        reloadable: true,
        example: None,
        format: |c| quoted_list(&c.join),
        apply: |c, i| {
            let seed = |i: &Input| i.parsed::<Seed>("ADDRESS, ADDRESS:PORT, HOST or HOST:PORT");
            c.join = i
                .list(JOIN_MAX)?
                .iter()
                .map(seed)
                .collect::<Result<_, _>>()?;
            Ok(())
        },
    },
    OptionSpec {
        key: "cluster_key_file",
        help: "File with the cluster's root secret: 64 hexadecimal digits, mode 0600. Nodes that\n\
               share it form a cluster and are all administrators. The default is cluster.keys in\n\
               the state directory, created on first start.",
        reloadable: false,
        example: None,
        format: |c| path_or_empty(c.cluster_key_file.as_ref()),
        apply: |c, i| {
            c.cluster_key_file = i.path()?;
            Ok(())
        },
    },
    OptionSpec {
        key: "listen_only",
        help: "Receive and serve cluster data without publishing this host or making it eligible\n\
               for placement. Useful for login nodes and dashboards.",
        reloadable: false,
        example: None,
        format: |c| c.listen_only.to_string(),
        apply: |c, i| {
            c.listen_only = i.boolean()?;
            Ok(())
        },
    },
    OptionSpec {
        key: "host_root",
        help: "Directory at which the host's root file system is mounted. Set this to monitor\n\
               the host from inside a container.",
        reloadable: false,
        example: None,
        format: |c| quoted(&c.host_root.to_string_lossy()),
        apply: |c, i| {
            let path = i.path()?.ok_or("must not be empty")?;
            c.host_root = std::path::absolute(path).map_err(|e| e.to_string())?;
            Ok(())
        },
    },
    OptionSpec {
        key: "sample_source",
        help: "Source of samples: \"host\" for this machine, or \"replay:TRACE\" to replay a\n\
               built-in trace or a trace file for demonstrations. \"replay:TRACE@90s\" starts 90\n\
               s into the trace. Replaying nodes publish the fact `source`.",
        reloadable: false,
        example: None,
        format: |c| match &c.source {
            ValueSource::Host => quoted("host"),
            ValueSource::Replay { trace, offset } if offset.is_zero() => {
                quoted(&format!("replay:{trace}"))
            }
            ValueSource::Replay { trace, offset } => {
                quoted(&format!("replay:{trace}@{}", format_duration(*offset)))
            }
        },
        apply: |c, i| {
            c.source = parse_source(i)?;
            Ok(())
        },
    },
];

fn parse_source(input: &Input) -> Result<ValueSource, String> {
    let text = input.text()?;
    if text == "host" {
        return Ok(ValueSource::Host);
    }

    let invalid = || {
        format!(
            "must be \"host\", \"replay:TRACE\" or \"replay:TRACE@90s\", not {}",
            input.describe()
        )
    };
    let trace = text.strip_prefix("replay:").ok_or_else(invalid)?;
    // File names can contain `@`, so split only if the suffix is a valid duration.
    let split = trace.rsplit_once('@').and_then(|(t, offset)| {
        Some((
            t,
            Input::String(offset.to_string())
                .duration(&(Duration::ZERO..=*LONG_DURATIONS.end()))
                .ok()?,
        ))
    });
    let (trace, offset) = split.unwrap_or((trace, Duration::ZERO));
    if trace.is_empty() || trace.contains('\0') {
        return Err(invalid());
    }
    Ok(ValueSource::Replay {
        trace: trace.to_string(),
        offset,
    })
}
