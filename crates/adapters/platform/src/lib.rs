//! Clocks, randomness, tasks, threads and disk writes that the simulator can replace.
//!
//! Each function uses the operating system, unless its caller runs on a simulated [`Machine`]. Tasks
//! and threads inherit the machine of the code that starts them. Timers are tokio's, whose clock the
//! simulator pauses. See `dev/docs/decisions.md`.

mod alarm;
pub mod allocator;
pub mod clock;
pub mod disk;
mod executor;
pub mod heap;
mod machine;
mod task;
pub mod thread;
mod workers;

pub use alarm::Alarm;
pub use executor::Executor;
pub use machine::{BoxFuture, HttpRequest, Machine, Stream, enter, simulated};
pub use task::{spawn, spawn_blocking, start_blocking};
pub use workers::{Workers, keep_resolver_thread};

use ring::rand::{SecureRandom, SystemRandom};

/// Returns cryptographically secure random bytes.
pub fn random<const N: usize>() -> [u8; N] {
    let mut bytes = [0; N];
    match simulated() {
        Some(machine) => machine.fill_random(&mut bytes),
        None => SystemRandom::new()
            .fill(&mut bytes)
            .expect("getrandom(2) is available since Linux 3.17"),
    }
    bytes
}

/// Returns the addresses that the system's resolver has for a host name, or none if it fails.
pub async fn resolve(host: &str) -> Vec<std::net::IpAddr> {
    if let Some(machine) = simulated() {
        return machine.resolve(host);
    }
    let found = tokio::net::lookup_host((host, 0)).await;
    found
        .into_iter()
        .flatten()
        .map(|address| address.ip())
        .collect()
}
