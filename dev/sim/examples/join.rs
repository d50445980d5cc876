//! Measures convergence time and traffic when a cluster grows by 10 % within 0.2 s.
//!
//! ```sh
//! cargo run --release -p peermon-sim --example join -- NODES [LOSS [SEED]]
//! ```
#![allow(clippy::print_stdout)]

use peermon_sim::World;
use std::time::Duration;

/// Time for which the cluster runs before the new nodes join.
const WARM_UP: Duration = Duration::from_secs(15);
/// Time over which the joins are spread.
const JOIN_WINDOW: Duration = Duration::from_millis(200);

fn main() -> Result<(), String> {
    let parse = |a: String| {
        a.parse()
            .map_err(|_| format!("expected a number, got {a:?}"))
    };
    let args: Vec<f64> = std::env::args()
        .skip(1)
        .map(parse)
        .collect::<Result<_, _>>()?;
    let (n, loss) = (
        args.first().map_or(200, |x| *x as usize),
        args.get(1).copied().unwrap_or(0.0),
    );
    if !(0.0..=1.0).contains(&loss) {
        return Err(format!("LOSS must be between 0 and 1, got {loss}"));
    }

    let mut world = World::new(args.get(2).map_or(5, |seed| *seed as u64));
    world.start_cluster(n);
    world.run_until_converged(Duration::from_secs(120));
    world.network.loss = loss;
    world.run_for(WARM_UP);

    let sent = |w: &World| w.hosts.iter().map(|h| h.tx_bytes).sum::<u64>() as f64;
    let dictionary_kb = |w: &World| {
        let nodes = w.hosts.iter().filter_map(|h| h.node.as_ref());
        nodes
            .map(|n| n.engine().counters().dict_bytes_sent)
            .sum::<u64>() as f64
            / w.hosts.len() as f64
            / 1e3
    };
    println!(
        "{:.1} kB per node so far, including {:.1} kB of handle mappings",
        sent(&world) / n as f64 / 1e3,
        dictionary_kb(&world)
    );
    let before = sent(&world);
    world.run_for(Duration::from_secs(1));
    println!(
        "{n} nodes, loss {loss}: {:.1} kB/s per node",
        (sent(&world) - before) / n as f64 / 1e3
    );

    let (start, before) = (world.now, sent(&world));
    let count = n / 10;
    for _ in 0..count {
        let seeds = (0..3)
            .map(|_| world.hosts[world.rng.below(n)].address)
            .collect();
        world.add_host(seeds);
        world.run_for(JOIN_WINDOW / count as u32);
    }

    let all_members = world.hosts.len();
    let records_complete = |w: &World| {
        w.running().all(|i| {
            w.hosts[i]
                .node
                .as_ref()
                .is_some_and(|x| x.engine().members_up() == all_members)
        })
    };
    world.run_until(
        Duration::from_secs(20),
        "records converge",
        records_complete,
    );
    let records = world.now - start;
    world.run_until_converged(Duration::from_secs(20));
    println!(
        "records converged {:.2} s after the first join, rows after {:.2} s",
        records.as_secs_f64(),
        (world.now - start).as_secs_f64()
    );

    let mut last = before;
    for second in 1..=5 {
        let end = start + Duration::from_secs(second);
        if end > world.now {
            world.run_for(end - world.now);
            println!(
                "by second {second}: {:.1} kB per node",
                (sent(&world) - last) / all_members as f64 / 1e3
            );
            last = sent(&world);
        }
    }
    println!(
        "handle mappings: {:.1} kB per node in total",
        dictionary_kb(&world)
    );
    Ok(())
}
