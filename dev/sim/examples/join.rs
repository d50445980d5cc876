//! Prints what it costs when a tenth of new nodes joins within 0.2 s:
//! `cargo run --release -p peermon-sim --example join -- NODES [LOSS [SEED]]`.
#![allow(clippy::print_stdout)]

use peermon_sim::World;
use std::time::Duration;

/// Before the join.
const WARM_UP: Duration = Duration::from_secs(15);
/// The join begins so long after a wave, and its first second is what counts.
const WITHIN: Duration = Duration::from_millis(200);

fn main() -> Result<(), String> {
    let number = |a: String| a.parse().map_err(|_| format!("{a:?} is no number"));
    let args: Vec<f64> = std::env::args().skip(1).map(number).collect::<Result<_, _>>()?;
    let (n, loss) = (args.first().map_or(200, |x| *x as usize), args.get(1).copied().unwrap_or(0.0));
    if !(0.0..=1.0).contains(&loss) {
        return Err(format!("a loss of {loss}: it is a share, 0 to 1"));
    }
    let mut world = World::new(args.get(2).map_or(5, |seed| *seed as u64));
    world.start_cluster(n);
    world.run_until_all_know_all(Duration::from_secs(120));
    world.network.loss = loss;
    world.run_for(WARM_UP);
    let sent = |w: &World| w.hosts.iter().map(|h| h.tx_bytes).sum::<u64>() as f64;
    let dict = |w: &World| {
        let nodes = w.hosts.iter().filter_map(|h| h.node.as_ref());
        nodes.map(|n| n.engine().counters().dict_bytes_sent).sum::<u64>() as f64 / w.hosts.len() as f64 / 1e3
    };
    println!("{:.1} kB a node so far, {:.1} of it for who is which short number", sent(&world) / n as f64 / 1e3, dict(&world));
    let before = sent(&world);
    world.run_for(Duration::from_secs(1));
    println!("{n} nodes, loss {loss}: {:.1} kB/s a node", (sent(&world) - before) / n as f64 / 1e3);
    let (start, before) = (world.now, sent(&world));
    let count = n / 10;
    for _ in 0..count {
        let seeds = (0..3).map(|_| world.hosts[world.rng.below(n)].address).collect();
        world.add_host(seeds);
        world.run_for(WITHIN / count as u32);
    }
    let all_members = world.hosts.len();
    let know = |w: &World| w.running().all(|i| w.hosts[i].node.as_ref().is_some_and(|x| x.engine().members_up() == all_members));
    world.run_until(Duration::from_secs(20), "all have all records", know);
    let records = world.now - start;
    world.run_until_all_know_all(Duration::from_secs(20));
    println!(
        "all have all records {:.2} s after the first came, all rows after {:.2} s",
        records.as_secs_f64(),
        (world.now - start).as_secs_f64()
    );
    let mut last = before;
    for second in 1..=5 {
        let end = start + Duration::from_secs(second);
        if end > world.now {
            world.run_for(end - world.now);
            println!("by second {second}: {:.1} kB a node", (sent(&world) - last) / all_members as f64 / 1e3);
            last = sent(&world);
        }
    }
    println!("for who is which short number {:.1} kB a node in all", dict(&world));
    Ok(())
}
