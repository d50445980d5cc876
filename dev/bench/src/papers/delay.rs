//! Measures the time for a pushed value to reach a client of another node, with and without load.
//!
//! The load and the client share one cgroup, as users' programs do. One pair of daemons is in that
//! cgroup too, as if started by hand. The other has the CPU weight of the packaged unit.

use super::estimate::Timings;
use super::pair::{Pair, Updater, update};
use super::weight::CpuGroup;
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
    needs_root: true,
    run,
};

const ROUNDS: usize = 10;
const ROUND_TIME: Duration = Duration::from_millis(1500);
/// Time before each measurement, so that all threads involved are asleep.
const PAUSE: Duration = Duration::from_millis(2);
const MESSAGE_BYTES: usize = 32;

fn run(options: &Options) -> Result<Table> {
    let rounds = options.repetitions(ROUNDS);
    let _users = CpuGroup::for_benchmark()?;
    let packaged = Pair::start(&options.peermon)?;
    let _units = [
        CpuGroup::for_daemon(&packaged.source)?,
        CpuGroup::for_daemon(&packaged.subscriber)?,
    ];
    let by_hand = Pair::start(&options.peermon)?;
    let mut updaters = [Updater::new(&packaged)?, Updater::new(&by_hand)?];
    let mut socket = connect_to_echo()?;

    let idle = measure(&mut updaters, &mut socket, rounds)?;
    let load = Load::start()?;
    let loaded = measure(&mut updaters, &mut socket, rounds)?;
    drop(load);

    let headers = [
        "Time, µs",
        "Idle, median",
        "Idle, p99",
        "Loaded, median",
        "Loaded, p99",
    ];
    let mut table = Table::new(&format!("Rounds: {rounds}."), &headers);
    let names = [
        "Update, with the packaged CPU weight",
        "Update, without it",
        "Bare TCP round trip",
    ];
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

/// Takes turns between an update through each of `updaters` and a TCP round trip, and returns their
/// times in that order.
fn measure(
    updaters: &mut [Updater; 2],
    socket: &mut TcpStream,
    rounds: usize,
) -> Result<[Timings; 3]> {
    let request = update(1);
    let mut message = [0; MESSAGE_BYTES];
    let mut timings = <[Timings; 3]>::default();
    for _ in 0..rounds {
        let mut round = <[Vec<f64>; 3]>::default();
        let end = Instant::now() + ROUND_TIME;
        while round[0].len() < Timings::ROUND_MIN || Instant::now() < end {
            for (updater, times) in updaters.iter_mut().zip(&mut round) {
                thread::sleep(PAUSE);
                times.push(updater.time(&request)?);
            }

            thread::sleep(PAUSE);
            let started = Instant::now();
            socket.write_all(&message)?;
            socket.read_exact(&mut message)?;
            round[2].push(started.elapsed().as_secs_f64());
        }
        for (timings, times) in timings.iter_mut().zip(round) {
            timings.push(times);
        }
    }
    Ok(timings)
}
