//! Tests the network path from a Linux or Windows host to a peermon node.
//!
//! The node measures and diagnoses, so this program needs only the standard library.

#![expect(
    clippy::print_stderr,
    reason = "progress and errors go to standard error"
)]

use std::hash::{BuildHasher, RandomState};
use std::io::{self, Read, Write};
use std::net::{SocketAddr, TcpStream, ToSocketAddrs};
use std::path::PathBuf;
use std::process::ExitCode;
use std::time::{Duration, Instant};
use std::{env, fs};

const USAGE: &str = "\
Test the network path to a peermon node

Usage: peermon-path [--anonymize] [--json] URL

  URL          The output of `peermon path ticket` on the node
  --anonymize  Do not record this host's name or address
  --json       Print the report as JSON

This measures latency and TCP transfers. It cannot see the route, its MTU or this
host's network card. On Linux, `peermon path URL` runs the full test instead.
";

/// Longer than any step takes.
const TIMEOUT: Duration = Duration::from_secs(12);
/// How often a stalled transfer checks the time.
const TICK: Duration = Duration::from_secs(1);
const RESPONSE_BYTES_MAX: u64 = 1 << 20;
const PINGS: usize = 10;

fn main() -> ExitCode {
    match run().and_then(|text| io::stdout().write_all(printable(&text).as_bytes())) {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            eprintln!("error: {}", printable(&error.to_string()));
            ExitCode::FAILURE
        }
    }
}

/// Removes control characters, with which a server could send commands to the terminal.
fn printable(text: &str) -> String {
    text.replace(|c: char| c.is_control() && !matches!(c, '\n' | '\t'), "")
}

fn run() -> io::Result<String> {
    let mut url = None;
    let mut anonymize = false;
    let mut format = "text";
    for argument in env::args_os().skip(1) {
        match &*argument.to_string_lossy() {
            "--anonymize" => anonymize = true,
            "--json" => format = "json",
            "-h" | "--help" => return Ok(USAGE.into()),
            text => match text.strip_prefix("http://") {
                Some(rest) if url.is_none() => url = Some(rest.to_string()),
                _ => {
                    return Err(io::Error::other(format!(
                        "unexpected argument {text:?}\n\n{USAGE}"
                    )));
                }
            },
        }
    }
    let url = url.ok_or_else(|| io::Error::other(format!("the URL is missing\n\n{USAGE}")))?;
    let (host, ticket) = url.split_once("?ticket=").unwrap_or((&url, ""));
    let server = host
        .trim_end_matches('/')
        .to_socket_addrs()
        .ok()
        .and_then(|mut addresses| addresses.next())
        .ok_or_else(|| {
            io::Error::other(format!("cannot resolve {host}; check the URL and its port"))
        })?;

    let test = call(
        server,
        &format!("start?ticket={}&{}", encode(ticket), facts(anonymize)),
    )?;
    eprintln!("Measuring latency ...");
    for _ in 0..PINGS {
        call(server, &format!("ping?test={test}"))?;
    }

    // The node ends each transfer by resetting the connection, and reports real failures.
    let random = RandomState::new();
    let mut block: Vec<u8> = (0..16_384)
        .flat_map(|index| random.hash_one(index).to_ne_bytes())
        .collect();
    eprintln!("Measuring download speed ...");
    for route in ["download", "paced-download"] {
        let stream = post(server, &format!("{route}?test={test}"), 0)?;
        transfer(&stream, |mut stream| stream.read(&mut block))?;
    }

    eprintln!("Measuring upload speed ...");
    for route in ["upload", "paced-upload"] {
        let stream = post(server, &format!("{route}?test={test}"), 1 << 40)?;
        transfer(&stream, |mut stream| stream.write(&block))?;
    }

    call(server, &format!("finish?test={test}&format={format}"))
}

/// Repeats `step` until the node ends the transfer, or it has stalled for too long.
fn transfer(
    stream: &TcpStream,
    mut step: impl FnMut(&TcpStream) -> io::Result<usize>,
) -> io::Result<()> {
    stream.set_read_timeout(Some(TICK))?;
    stream.set_write_timeout(Some(TICK))?;
    let start = Instant::now();
    while start.elapsed() < TIMEOUT {
        match step(stream) {
            Ok(1..) => {}
            Err(error) if is_timeout(&error) => {}
            _ => break,
        }
    }
    Ok(())
}

fn is_timeout(error: &io::Error) -> bool {
    matches!(
        error.kind(),
        io::ErrorKind::WouldBlock | io::ErrorKind::TimedOut
    )
}

fn post(server: SocketAddr, target: &str, length: u64) -> io::Result<TcpStream> {
    let mut stream = TcpStream::connect_timeout(&server, TIMEOUT).map_err(|error| {
        io::Error::other(format!(
            "cannot connect to {server}: {error}; check the firewall, or ask for a new ticket"
        ))
    })?;
    stream.set_read_timeout(Some(TIMEOUT))?;
    stream.set_write_timeout(Some(TIMEOUT))?;
    let head =
        format!("POST /{target} HTTP/1.1\r\nHost: {server}\r\nContent-Length: {length}\r\n\r\n");
    // The head must not share a large packet with the data that follows.
    stream.set_nodelay(true)?;
    stream.write_all(head.as_bytes())?;
    Ok(stream)
}

/// Sends a request and returns the body of the response, without terminal control characters.
fn call(server: SocketAddr, target: &str) -> io::Result<String> {
    let mut response = String::new();
    post(server, target, 0)?
        .take(RESPONSE_BYTES_MAX)
        .read_to_string(&mut response)
        .map_err(|error| {
            let problem = if is_timeout(&error) {
                "stalled".into()
            } else {
                format!("failed: {error}")
            };
            io::Error::other(format!(
                "the connection to {server} {problem}; for a diagnosis, run `peermon path URL` on \
                 Linux with a new ticket"
            ))
        })?;
    response.retain(|c| c == '\n' || !c.is_control());
    match response.split_once("\n\n") {
        Some((head, body)) if head.starts_with("HTTP/1.1 200") => Ok(body.into()),
        Some((_, body)) => Err(io::Error::other(body)),
        None => Err(io::Error::other(format!(
            "{server} closed the connection; try again"
        ))),
    }
}

/// Returns this host's facts as query parameters.
fn facts(anonymize: bool) -> String {
    let sysctl = |name: &str| {
        let value =
            cfg!(target_os = "linux").then(|| fs::read_to_string(format!("/proc/sys/{name}")).ok());
        value.flatten().unwrap_or_default().replace('\t', " ")
    };
    let mut facts = vec![
        ("id", host_id()),
        ("anonymize", anonymize.to_string()),
        (
            "system",
            format!(
                "{} {} {}",
                env::consts::OS,
                env::consts::ARCH,
                sysctl("kernel/osrelease")
            ),
        ),
    ];
    facts.extend(std::thread::available_parallelism().map(|cpus| ("cpus", cpus.to_string())));
    for name in ["tcp_rmem", "tcp_wmem", "tcp_window_scaling"] {
        facts.push((name, sysctl(&format!("net/ipv4/{name}"))));
    }
    if !anonymize {
        facts.push((
            "name",
            env::var("COMPUTERNAME").unwrap_or_else(|_| sysctl("kernel/hostname")),
        ));
    }

    let parameters: Vec<_> = facts
        .iter()
        .map(|(name, value)| format!("{name}={}", encode(value.trim())))
        .collect();
    parameters.join("&")
}

/// Returns a random ID that is kept in the user's profile, and so reveals nothing about the host.
fn host_id() -> String {
    let home = env::var_os(if cfg!(windows) {
        "LOCALAPPDATA"
    } else {
        "HOME"
    });
    let file = PathBuf::from(home.unwrap_or_default()).join(".peermon-path-id");
    fs::read_to_string(&file).unwrap_or_else(|_| {
        let id = format!("{:016x}", RandomState::new().hash_one(0));
        if let Err(error) = fs::write(&file, &id) {
            eprintln!(
                "warning: cannot save the host ID in {}: {error}",
                file.display()
            );
        }
        id
    })
}

/// Escapes no more than it must, so that a request is small enough to pass an MTU black hole.
fn encode(text: &str) -> String {
    let escape = |byte: u8| {
        if byte.is_ascii_alphanumeric() || b"-._".contains(&byte) {
            char::from(byte).to_string()
        } else {
            format!("%{byte:02X}")
        }
    };
    text.bytes().map(escape).collect()
}
