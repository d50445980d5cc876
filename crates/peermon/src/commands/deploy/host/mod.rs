//! The side of `peermon deploy` that runs on each machine.

mod files;
mod starter;
mod system;
mod user;

use super::protocol::{Belongings, Change, Hello, Installed, MARK, Member, Request};
use crate::Failure;
use crate::output::Output;
use peermon_admin::api::{ListMembers, MemberRole};
use peermon_api::{ConnectionExt, GetStatus, NodesQuery, SYSTEM_SOCKET, State, local_socket};
use peermon_client::{Client, Target, Timeouts};
use serde::Serialize;
use std::io::{self, Write};
use std::net::{SocketAddr, TcpStream};
use std::path::PathBuf;
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

const CONNECT_TIMEOUT: Duration = Duration::from_secs(2);
const START_TIMEOUT: Duration = Duration::from_mins(1);

/// What installing has done, without the daemon's own view.
struct Outcome {
    change: Change,
    problem: Option<String>,
    note: Option<String>,
}

impl From<Change> for Outcome {
    fn from(change: Change) -> Outcome {
        Outcome {
            change,
            problem: None,
            note: None,
        }
    }
}

pub(super) fn hello() -> Hello {
    Hello {
        host_name: rustix::system::uname().nodename().to_string_lossy().into(),
        boot_id: std::fs::read_to_string("/proc/sys/kernel/random/boot_id").unwrap_or_default(),
        is_root: is_root(),
    }
}

pub(super) fn serve(output: &mut Output<'_>) -> Result<(), Failure> {
    reply(&Ok(hello()), output)?;
    for line in io::stdin().lines() {
        match serde_json::from_str(&line?).map_err(|_| Failure::new("invalid request"))? {
            Request::Install { is_guest } => reply(&install(is_guest), output),
            Request::Reach(addresses) => reply(&Ok(is_reachable(&addresses)), output),
            Request::Command { arguments, input } => reply(&command(&arguments, &input), output),
            Request::Survey => reply(&survey(), output),
            Request::Remove if is_root() => reply(&system::remove(), output),
            Request::Remove => reply(&user::Home::new().and_then(|home| home.remove()), output),
        }?;
    }
    if !is_root() {
        user::Home::new()
            .inspect(user::Home::delete_old_builds)
            .ok();
    }
    Ok(())
}

fn reply(result: &Result<impl Serialize, String>, output: &mut Output<'_>) -> Result<(), Failure> {
    let json = serde_json::to_string(result).expect("an answer has no map");
    writeln!(output.out, "{MARK}{json}")?;
    Ok(output.out.flush()?)
}

fn install(is_guest: bool) -> Result<Installed, String> {
    let outcome = match is_root() {
        true if is_guest && member().is_err() => return Err("it runs no system daemon".into()),
        true if is_guest => Change::Unchanged.into(),
        true => system::install()?,
        false => user::Home::new()?.install(is_guest)?,
    };
    Ok(Installed {
        change: outcome.change,
        member: member()?,
        problem: outcome.problem,
        note: outcome.note,
    })
}

fn survey() -> Result<Belongings, String> {
    let found = match is_root() {
        true => system::belongings(),
        false => user::Home::new()?.belongings(),
    };
    Ok(Belongings {
        member: member().ok(),
        needs_root: !is_root() && std::os::unix::net::UnixStream::connect(SYSTEM_SOCKET).is_ok(),
        ..found
    })
}

fn is_root() -> bool {
    rustix::process::geteuid().is_root()
}

fn socket() -> PathBuf {
    match is_root() {
        true => SYSTEM_SOCKET.into(),
        false => local_socket(rustix::process::geteuid().as_raw()),
    }
}

/// Fails unless a daemon listens on a socket that no other user can have put there.
fn target() -> Result<Target, peermon_api::Error> {
    Target::find(None, None, &[Target::Unix(socket())])
}

fn member() -> Result<Member, String> {
    let ask = || -> Result<Member, peermon_api::Error> {
        let daemon = Client::with_timeouts(target()?, None, Timeouts::default())?;
        let mut members = daemon.call(&ListMembers {})?;
        members.retain(|member| member.role != MemberRole::Revoked);
        let nodes = daemon.call(&NodesQuery::default())?;
        let status = daemon.call(&GetStatus {})?;
        let addresses = nodes
            .iter()
            .filter(|node| node.this)
            .flat_map(|node| &node.addresses);
        let alive = nodes.iter().filter(|node| node.state == State::Alive);
        // A node that only listens is not listed until it has joined another.
        let role = members
            .iter()
            .find(|member| member.this)
            .map(|member| member.role);
        Ok(Member {
            id: status
                .id
                .parse()
                .map_err(|_| peermon_api::Error::Unavailable("the daemon has no ID".into()))?,
            name: status.name,
            addresses: addresses
                .filter_map(|address| address.parse().ok())
                .collect(),
            is_root: role == Some(MemberRole::Root),
            is_admin: matches!(role, Some(MemberRole::Root | MemberRole::Admin)),
            peers: members
                .iter()
                .filter(|member| !member.this)
                .map(|member| member.id)
                .collect(),
            alive: alive.map(|node| node.name.clone()).collect(),
        })
    };
    ask().map_err(|error| error.to_string())
}

/// Waits until the daemon answers, and lists itself unless it is a guest.
fn await_daemon(is_guest: bool, has_ended: impl Fn() -> bool) -> Result<(), String> {
    let deadline = Instant::now() + START_TIMEOUT;
    loop {
        match member() {
            Ok(member) if is_guest || !member.addresses.is_empty() => return Ok(()),
            Ok(_) if Instant::now() > deadline => return Err("it has no address".into()),
            Err(reason) if has_ended() || Instant::now() > deadline => return Err(reason),
            _ => std::thread::sleep(Duration::from_millis(100)),
        }
    }
}

fn is_reachable(addresses: &[SocketAddr]) -> bool {
    addresses
        .iter()
        .any(|address| TcpStream::connect_timeout(address, CONNECT_TIMEOUT).is_ok())
}

fn command(arguments: &[String], input: &str) -> Result<String, String> {
    let mut own = Command::new(crate::commands::run::remote::OWN_EXECUTABLE);
    let socket = target().map_err(|error| error.to_string())?.to_string();
    own.env_clear().env("PEERMON_API", socket).args(arguments);
    run_with_input(&mut own, input).map_err(|reason| {
        let reason = reason
            .split_once(": ")
            .filter(|(name, _)| !name.contains(' '))
            .map_or(&*reason, |(_, rest)| rest);
        reason.into()
    })
}

/// Runs a program, and returns its output or its error message.
fn run(program: &str, arguments: &[&str]) -> Result<String, String> {
    run_with_input(Command::new(program).args(arguments), "")
}

fn run_with_input(command: &mut Command, input: &str) -> Result<String, String> {
    command
        .env("LC_ALL", "C")
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .stderr(Stdio::piped());
    let finished = command.spawn().and_then(|mut child| {
        child
            .stdin
            .take()
            .map(|mut stdin| stdin.write_all(input.as_bytes()));
        child.wait_with_output()
    });
    match finished {
        Ok(finished) if finished.status.success() => {
            Ok(String::from_utf8_lossy(&finished.stdout).into())
        }
        Ok(finished) => Err(String::from_utf8_lossy(&finished.stderr).trim().into()),
        Err(error) => Err(format!(
            "cannot run {}: {error}",
            command.get_program().display()
        )),
    }
}
