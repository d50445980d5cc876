//! Tests three zones on routed LANs: convergence, placement, relay failover and partitions.

use anyhow::{Context, Result, ensure};
use peermon_api::{ConnectionExt, ListZones, State, ZoneView};
use peermon_testbed::{Cluster, report, within};
use std::time::Duration;

const BINARY: &str = env!("CARGO_BIN_EXE_peermon");
/// Number of hosts in each LAN.
const LAN_SIZES: [usize; 3] = [4, 4, 4];
/// Time to converge, including the time for relays to find each other.
const JOIN_BOUND: Duration = Duration::from_secs(6);
/// Time to detect a silent zone: three periods, one second and one more check.
const STALE_BOUND: Duration = Duration::from_secs(6);
/// Time for a reconnected zone to become fresh everywhere.
const HEAL_BOUND: Duration = Duration::from_secs(10);
/// Time for a crash to be known in other zones.
const DETECTION_BOUND: Duration = Duration::from_secs(3);

/// Returns the indices of a LAN's daemons.
fn lan_nodes(lan: usize) -> std::ops::Range<usize> {
    let first = LAN_SIZES[..lan].iter().sum();
    first..first + LAN_SIZES[lan]
}

fn zone(cluster: &Cluster, i: usize, lan: usize) -> Result<ZoneView, String> {
    let zones = cluster.daemons[i]
        .client()
        .call(&ListZones {})
        .map_err(|e| e.to_string())?;
    zones
        .into_iter()
        .find(|z| z.name == format!("lan-{lan}"))
        .ok_or_else(|| format!("daemon {i} knows no zone lan-{lan}"))
}

#[test]
#[ignore = "system/alone: checks deadlines in network namespaces"]
fn zones_survive_relay_failure_and_partition() {
    Cluster::test(
        || Cluster::lans(BINARY, &LAN_SIZES),
        |cluster| {
            within(JOIN_BOUND, "convergence across three zones", || {
                cluster.check_converged()
            })?;
            let totals = || {
                for (i, lan) in (0..12).flat_map(|i| (0..3).map(move |lan| (i, lan))) {
                    let z = zone(cluster, i, lan)?;
                    let up = z.totals.as_ref().map(|t| t.up);
                    if up != Some(4)
                        || z.stale
                        || z.relays.len() != 3
                        || z.this != lan_nodes(lan).contains(&i)
                    {
                        return Err(format!("daemon {i} shows {z:?}"));
                    }
                }
                Ok(())
            };
            within(JOIN_BOUND * 2, "zone totals propagate", totals)?;
            within(
                JOIN_BOUND,
                "nodes in all zones are eligible",
                || match cluster.eligible_nodes(0)?.len() {
                    12 => Ok(()),
                    n => Err(format!("{n} are eligible")),
                },
            )?;
            let oldest = cluster
                .max_age(&(0..12).collect::<Vec<_>>())
                .map_err(anyhow::Error::msg)?;
            report(&format!("oldest vitals: {oldest:.3} s"));

            // Kill the active relay of the second zone.
            let relay = zone(cluster, 0, 1).map_err(anyhow::Error::msg)?.relays[0].clone();
            let dead = cluster
                .daemons
                .iter()
                .position(|d| d.name() == relay)
                .context("unknown relay")?;
            ensure!(
                lan_nodes(1).contains(&dead),
                "{relay} is a relay of another zone"
            );
            cluster.daemons[dead].kill()?;
            let others: Vec<usize> = (0..12).filter(|i| *i != dead).collect();
            within(DETECTION_BOUND, "all nodes mark the relay down", || {
                others
                    .iter()
                    .try_for_each(|i| cluster.check_state(*i, dead, State::Down))
            })?;
            within(JOIN_BOUND, "the relay is replaced", || {
                cluster.check_group_converged(&others)?;
                let oldest = cluster.max_age(&others)?;
                let relays = zone(cluster, 0, 1)?.relays;
                if oldest < 1.5 && relays.len() == 3 && !relays.contains(&relay) {
                    Ok(())
                } else {
                    Err(format!("{oldest} s, {relays:?}"))
                }
            })?;
            cluster.daemons[dead].restart()?;
            within(JOIN_BOUND, "the restarted node rejoins", || {
                cluster.check_converged()
            })?;

            // Disconnect the third LAN's uplink.
            cluster.testbed.isolate(2)?;
            let separated =
                |i: usize, j: usize| lan_nodes(2).contains(&i) != lan_nodes(2).contains(&j);
            within(STALE_BOUND, "each side marks the other stale", || {
                for (i, j) in (0..12).flat_map(|i| (0..12).map(move |j| (i, j))) {
                    cluster.check_state(
                        i,
                        j,
                        if separated(i, j) {
                            State::Stale
                        } else {
                            State::Alive
                        },
                    )?;
                }
                Ok(())
            })?;
            within(STALE_BOUND, "stale nodes are excluded", || {
                let eligible = cluster.eligible_nodes(0)?;
                let stale = lan_nodes(2)
                    .map(|i| cluster.daemons[i].name().to_string())
                    .find(|name| eligible.contains(name));
                stale.map_or(Ok(()), |name| Err(format!("{name} is eligible")))
            })?;
            ensure!(
                zone(cluster, 0, 2).map_err(anyhow::Error::msg)?.stale
                    && !zone(cluster, 0, 1).map_err(anyhow::Error::msg)?.stale
            );

            cluster.testbed.rejoin(2)?;
            within(HEAL_BOUND, "vitals are fresh after the partition", || {
                cluster.check_converged()?;
                let oldest = cluster.max_age(&(0..12).collect::<Vec<_>>())?;
                if oldest < 1.5 {
                    Ok(())
                } else {
                    Err(format!("oldest vitals: {oldest} s"))
                }
            })
        },
    );
}
