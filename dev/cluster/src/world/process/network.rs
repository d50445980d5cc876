//! Datagrams and TCP connections between machines. TLS and HTTP/2 are the daemon's own.

use super::Process;
use crate::trace;
use crate::world::{MachineState, World, address};
use peermon_platform::Stream;
use std::io;
use std::sync::Arc;
use std::time::Duration;
use tokio::io::{AsyncReadExt, AsyncWriteExt, DuplexStream, ReadHalf, WriteHalf, duplex, split};
use tokio::time::sleep;

/// The bytes that a socket buffers, and that cross the network at once.
const WINDOW_BYTES: usize = 64 << 10;
/// The milliseconds that a packet takes.
const LATENCY: std::ops::RangeInclusive<u32> = 1..=3;
/// Linux's shortest and longest waits before it sends a TCP segment again.
const RETRANSMISSION_MIN: Duration = Duration::from_millis(200);
const RETRANSMISSION_MAX: Duration = Duration::from_secs(120);

pub(crate) async fn carry_datagram(world: Arc<World>, from: usize, to: usize, payload: Vec<u8>) {
    trace::note((from, to, &payload));
    sleep(world.milliseconds(LATENCY)).await;
    if is_lost(&world, to) {
        return;
    }
    let machines = world.machines.borrow();
    if passes(&machines, from, to)
        && let Some(process) = &machines[to].process
    {
        process.datagrams.push((payload, address(from)));
    }
}

/// Waits for as long as the network drops the handshake.
pub(crate) async fn connect(client: Arc<Process>, to: usize) -> io::Result<Box<dyn Stream>> {
    let world = &client.world;
    cross(world, client.node, to).await;
    cross(world, to, client.node).await;
    let server = world.machines.borrow()[to].process.clone();
    let server = server.ok_or(io::ErrorKind::ConnectionRefused)?;

    let (client_socket, client_wire) = duplex(WINDOW_BYTES);
    let (server_socket, server_wire) = duplex(WINDOW_BYTES);
    server
        .connections
        .push((Box::new(server_socket), address(client.node)));
    tokio::spawn(async move {
        let (from_client, to_client) = split(client_wire);
        let (from_server, to_server) = split(server_wire);
        tokio::try_join!(
            carry(&client, from_client, &server, to_server),
            carry(&server, from_server, &client, to_client)
        )
    });
    Ok(Box::new(client_socket))
}

/// Carries one direction of a connection. An error resets both.
async fn carry(
    from: &Process,
    mut input: ReadHalf<DuplexStream>,
    to: &Process,
    mut output: WriteHalf<DuplexStream>,
) -> io::Result<()> {
    let world = &from.world;
    let mut segment = Vec::with_capacity(WINDOW_BYTES);
    let mut exited = std::pin::pin!(world.wait_until(|_| from.has_closed_sockets()));
    loop {
        segment.clear();
        tokio::select! {
            biased;
            read = input.read_buf(&mut segment) => drop(read?),
            () = &mut exited => {}
        }
        trace::note((from.node, to.node, segment.len()));
        from.usage.add_sent(segment.len());
        cross(world, from.node, to.node).await;
        if to.has_ended() || (from.has_ended() && !from.has_closed_sockets()) {
            // Only a running machine can say that it no longer knows the connection.
            cross(world, to.node, from.node).await;
            return Err(io::ErrorKind::ConnectionReset.into());
        }
        if segment.is_empty() {
            return output.shutdown().await;
        }
        output.write_all(&segment).await?;
    }
}

/// Waits until a TCP segment has arrived, with all its retransmissions.
async fn cross(world: &World, from: usize, to: usize) {
    let mut timeout = RETRANSMISSION_MIN;
    while is_lost(world, to) {
        sleep(timeout).await;
        timeout = RETRANSMISSION_MAX.min(2 * timeout);
    }

    let is_open = |machines: &[MachineState]| {
        passes(machines, from, to)
            && [from, to]
                .iter()
                .all(|node| !machines[*node].conditions.calls_hang)
    };
    if !is_open(&world.machines.borrow()) {
        world.wait_until(is_open).await;
    }
    let delays = [from, to].map(|node| world.machines.borrow()[node].conditions.call_delay);
    sleep(delays[0].max(delays[1]) + world.milliseconds(LATENCY)).await;
}

fn is_lost(world: &World, to: usize) -> bool {
    let machines = world.machines.borrow();
    let percent = machines.get(to).map_or(0, |to| to.conditions.loss_percent);
    percent > 0 && world.random.lock().integer(1..=100) <= percent
}

fn passes(machines: &[MachineState], from: usize, to: usize) -> bool {
    machines
        .get(to)
        .is_some_and(|to| to.has_power && !to.conditions.is_suspended)
        && !machines[from].conditions.cut_from.contains(&to)
}
