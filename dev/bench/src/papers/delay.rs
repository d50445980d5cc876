//! Measures the time for a pushed value to reach a client of another node, with and without load.

use super::estimate::Timings;
use super::pair::{Pair, Updater, update};
use super::{Options, Part};
use crate::load::Load;
use crate::table::Table;
use anyhow::Result;
use std::io::{Read, Write};
use std::net::{Ipv4Addr, TcpListener, TcpStream};
use std::thread;
use std::time::{Duration, Instant};

pub(super) const PART: Part = Part {
    name: "delay",
    title: "dproc: delay of an update under load",
    published: "under load, round trips vary much more in user space than in the kernel.",
    needs_root: false,
    run,
};

const ROUNDS: usize = 10;
const ROUND_TIME: Duration = Duration::from_secs(1);
/// Time before each measurement, so that all threads involved are asleep.
const PAUSE: Duration = Duration::from_millis(2);
const MESSAGE_BYTES: usize = 32;

fn run(options: &Options) -> Result<Table> {
    let rounds = options.repetitions(ROUNDS);
    let pair = Pair::start(&options.peermon)?;
    let mut updater = Updater::new(&pair)?;
    let mut socket = connect_to_echo()?;

    let idle = measure(&mut updater, &mut socket, rounds)?;
    let load = Load::start()?;
    let loaded = measure(&mut updater, &mut socket, rounds)?;
    drop(load);

    let headers = [
        "Time, µs",
        "Idle, median",
        "Idle, p99",
        "Loaded, median",
        "Loaded, p99",
    ];
    let mut table = Table::new(&format!("Rounds: {rounds}."), &headers);
    let names = ["Update through two daemons", "Bare TCP round trip"];
    for ((name, idle), loaded) in names.into_iter().zip(idle).zip(loaded) {
        let cells = [idle.cells(), loaded.cells()].concat();
        table.rows.push([vec![name.into()], cells].concat());
    }
    Ok(table)
}

/// Returns a connection to a thread that sends each message back.
fn connect_to_echo() -> Result<TcpStream> {
    let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0))?;
    let socket = TcpStream::connect(listener.local_addr()?)?;
    let (mut echo, _) = listener.accept()?;
    socket.set_nodelay(true)?;
    echo.set_nodelay(true)?;
    thread::spawn(move || {
        let mut message = [0; MESSAGE_BYTES];
        while echo.read_exact(&mut message).is_ok() && echo.write_all(&message).is_ok() {}
    });
    Ok(socket)
}

/// Alternates between an update and a TCP round trip, and returns their times in that order.
fn measure(updater: &mut Updater, socket: &mut TcpStream, rounds: usize) -> Result<[Timings; 2]> {
    let request = update(1);
    let mut message = [0; MESSAGE_BYTES];
    let mut timings = [Timings::default(), Timings::default()];
    for _ in 0..rounds {
        let mut updates = Vec::new();
        let mut round_trips = Vec::new();
        let end = Instant::now() + ROUND_TIME;
        while updates.len() < Timings::ROUND_MIN || Instant::now() < end {
            thread::sleep(PAUSE);
            updates.push(updater.time(&request)?);

            thread::sleep(PAUSE);
            let started = Instant::now();
            socket.write_all(&message)?;
            socket.read_exact(&mut message)?;
            round_trips.push(started.elapsed().as_secs_f64());
        }
        timings[0].push(updates);
        timings[1].push(round_trips);
    }
    Ok(timings)
}
