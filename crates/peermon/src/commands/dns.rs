use crate::Failure;
use crate::duration::whole_seconds;
use crate::output::{Output, sanitise};
use crate::selection::SelectionArgs;
use crate::signals;
use peermon_api::{
    BestNode, BestQuery, Connection, ConnectionExt, GetStatus, Next, NodesQuery, Subscription,
    WatchEvents,
};
use peermon_dns::ddns::election::{ClusterView, Election, NAME_BYTES_MAX, announcement};
use peermon_dns::ddns::exchange::NameServer;
use peermon_dns::ddns::{self, Action, Key, Name, Settings, Updater, format_addresses};
use peermon_dns::limits::ANSWERS_MAX;
use peermon_model::Instant;
use std::collections::BTreeSet;
use std::net::{IpAddr, SocketAddr, ToSocketAddrs};
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

/// Point a DNS name at the best nodes, using signed updates (RFC 2136, TSIG)
///
/// Runs until interrupted and removes failed nodes within seconds. For failover, run it on several
/// nodes: they elect one updater, and another takes over if it fails.
///
/// Alternatively, set dns.listen to let the daemon answer DNS queries itself.
#[derive(clap::Args, Debug)]
#[command(after_help = "\
Examples:
  peermon dns best.example.org --server 10.0.0.53 --key-file best.key
  peermon dns mem.example.org --server ns1 --key-file k --by mem -n 1 --ttl 2
  peermon dns gpu.example.org --server ns1 --key-file k --gpus 1 --mem 8G
  peermon dns best.example.org --server 10.0.0.53 --key-file k --once
  tsig-keygen best-key > best.key            # create a key")]
pub(crate) struct Args {
    /// DNS name to manage; it gets A and AAAA records, and a TXT record naming the updater
    name: String,
    /// Primary name server of the zone
    #[arg(long, value_name = "HOST[:PORT]")]
    server: String,
    /// TSIG key file in tsig-keygen format; must not be world-readable
    #[arg(long, value_name = "FILE")]
    key_file: PathBuf,
    /// DNS zone to update [default: looked up on the server]
    #[arg(long, value_name = "DOMAIN")]
    dns_zone: Option<String>,
    /// Number of nodes to point the name at
    #[arg(
        short = 'n',
        default_value_t = 3,
        value_parser = clap::value_parser!(u8).range(1..=ANSWERS_MAX as i64)
    )]
    count: u8,
    /// Record TTL
    #[arg(
        long,
        value_name = "DURATION",
        default_value = "5s",
        value_parser = whole_seconds(0..=300)
    )]
    ttl: u32,
    /// Overwrite existing addresses that peermon did not create
    #[arg(long)]
    adopt: bool,
    /// Update once and exit, even if another updater is active
    #[arg(long)]
    once: bool,
    /// Print the update as nsupdate commands and exit
    #[arg(long)]
    dry_run: bool,
    /// Print JSON Lines: name, text and, if known, addresses
    #[arg(long, conflicts_with = "dry_run")]
    json: bool,
    #[command(flatten)]
    selection: Box<SelectionArgs>,
}

impl Args {
    fn settings(&self) -> Settings {
        Settings {
            name: self.name.clone(),
            count: self.count.into(),
            ttl: self.ttl,
            adopt: self.adopt,
        }
    }

    /// Prints and flushes a status message.
    fn report(
        &self,
        text: &str,
        addresses: Option<&BTreeSet<IpAddr>>,
        output: &mut Output<'_>,
    ) -> Result<(), Failure> {
        if !self.json {
            output.line(&sanitise(text))?;
            return Ok(output.out.flush()?);
        }

        let mut event = serde_json::json!({ "name": self.name, "text": text });
        if let Some(addresses) = addresses {
            event["addresses"] = addresses.iter().map(ToString::to_string).collect();
        }
        output.json_line(&event)
    }
}

const DNS_PORT: u16 = 53;

pub(crate) fn run(
    args: &Args,
    service: &dyn Connection,
    output: &mut Output<'_>,
) -> Result<(), Failure> {
    let name = ddns::parse_name(&args.name).map_err(failure)?;
    if announcement(&name).len() > NAME_BYTES_MAX {
        return Err(Failure::new(format!(
            "{} is longer than {NAME_BYTES_MAX} bytes; use a shorter name",
            args.name
        )));
    }

    let zone = args
        .dns_zone
        .as_deref()
        .map(ddns::parse_name)
        .transpose()
        .map_err(failure)?;
    let key = read_key_file(&args.key_file)?;
    let key =
        Key::parse(&key).map_err(|e| Failure::new(format!("{}: {e}", args.key_file.display())))?;
    let server = NameServer::find(resolve_server(&args.server)?, name.clone(), zone, key)
        .map_err(failure)?;
    if args.once || args.dry_run {
        return update_once(args, service, &server, &name, output);
    }

    // Report configuration errors now: a standby may not send an update for months.
    server.check().map_err(failure)?;
    let records = server.read().map_err(failure)?;
    args.settings().check_ownership(&records).map_err(failure)?;

    let stop = Arc::new(AtomicBool::new(false));
    for signal in signals::termination_signals() {
        let registered = signal_hook::flag::register(signal, stop.clone());
        registered.map_err(|e| Failure::new(format!("cannot handle signal {signal}: {e}")))?;
    }

    let text = format!(
        "managing {name} in zone {} on {}",
        server.zone(),
        args.server
    );
    args.report(&text, None, output)?;
    let mut driver = Driver {
        args,
        service,
        server,
        updater: Updater::new(&name, args.settings(), Instant::ZERO),
        events: None,
        started: std::time::Instant::now(),
    };
    while !stop.load(Ordering::Relaxed) {
        if let Some(text) = driver.run_round() {
            args.report(&text, driver.updater.written(), output)?;
        }
        driver.wait();
    }

    // The lease expires even if the withdrawal fails.
    drop(service.call(&driver.updater.withdrawal()));
    if !driver.updater.has_standby() {
        output.hint(&format!(
            "No other node manages {}; its records will no longer be updated.",
            args.name
        ))?;
    }
    Ok(())
}

fn failure(e: impl std::error::Error) -> Failure {
    Failure::new(e.to_string())
}

/// Reads the key file, rejecting it if it is accessible to all users.
fn read_key_file(path: &Path) -> Result<String, Failure> {
    let file = path.display();
    let to_failure = |e: std::io::Error| {
        Failure::new(format!(
            "cannot read the key file {file}: {e}; check --key-file"
        ))
    };
    let mode = std::fs::metadata(path)
        .map_err(to_failure)?
        .permissions()
        .mode();
    if mode & 0o007 != 0 {
        return Err(Failure::new(format!(
            "the key file {file} is accessible to all users; run: chmod o= {file}"
        )));
    }
    let bytes = std::fs::read(path).map_err(to_failure)?;
    peermon_model::text::decode(&bytes).map_err(to_failure)
}

/// Resolves a host name or address with an optional port.
fn resolve_server(text: &str) -> Result<SocketAddr, Failure> {
    let bare: Option<IpAddr> = text
        .trim_start_matches('[')
        .trim_end_matches(']')
        .parse()
        .ok();
    if let Some(ip) = bare {
        return Ok((ip, DNS_PORT).into());
    }

    let resolved = if text.contains(':') {
        text.to_socket_addrs()
    } else {
        (text, DNS_PORT).to_socket_addrs()
    };
    let to_failure = |reason: String| {
        Failure::new(format!(
            "--server {text:?}: {reason}; expected ADDRESS, ADDRESS:PORT, HOST or HOST:PORT"
        ))
    };
    resolved
        .map_err(|e| to_failure(e.to_string()))?
        .next()
        .ok_or_else(|| to_failure("no address found".into()))
}

/// Sends (or, with `--dry-run`, prints) a single update without leader election.
fn update_once(
    args: &Args,
    service: &dyn Connection,
    server: &NameServer,
    name: &Name,
    output: &mut Output<'_>,
) -> Result<(), Failure> {
    let records = server.read().map_err(failure)?;
    args.settings().check_ownership(&records).map_err(failure)?;

    let nodes = service.call(&NodesQuery::default())?;
    let best = ranking(args, service)?;
    if best.is_empty() {
        return Err(Failure::new(
            "no eligible nodes, so DNS was not updated; see `peermon best --explain`",
        ));
    }

    let id = service.call(&GetStatus {})?.id;
    let view = ClusterView {
        nodes: &nodes,
        best: &best,
    };
    let desired = Election::new(name, Instant::ZERO).desired_addresses(view, args.count.into());

    if args.dry_run {
        let script = server.script(&records, &desired, args.ttl, &id);
        return script.lines().try_for_each(|l| output.line(l));
    }
    server
        .write(&records, &desired, args.ttl, &id)
        .map_err(failure)?;
    args.report(
        &format!("{name} is now {}", format_addresses(&desired)),
        Some(&desired),
        output,
    )
}

fn ranking(args: &Args, service: &dyn Connection) -> Result<Vec<BestNode>, Failure> {
    let query = BestQuery {
        top_tier: true,
        ..args.selection.query(Some(BestQuery::N_MAX))
    };
    Ok(service.call(&query)?.best)
}

/// Performs the I/O of an [`Updater`].
struct Driver<'a> {
    args: &'a Args,
    service: &'a dyn Connection,
    server: NameServer,
    updater: Updater,
    events: Option<Subscription<WatchEvents>>,
    started: std::time::Instant,
}

impl Driver<'_> {
    fn now(&self) -> Instant {
        Instant::ZERO + self.started.elapsed()
    }

    /// Runs one round and returns its status message, if any.
    fn run_round(&mut self) -> Option<String> {
        let mut action = match self.refresh() {
            Ok(()) => self.updater.poll(self.now()),
            Err(error) => self.updater.handle_daemon_error(&error),
        };
        loop {
            action = match action {
                Action::Check => {
                    let result = self.server.check();
                    self.updater.handle_check(self.now(), result)
                }
                Action::Read => {
                    let result = self.server.read();
                    self.updater.handle_read(self.now(), result)
                }
                Action::Write(u) => {
                    let result =
                        self.server
                            .write(&u.current, &u.addresses, self.args.ttl, &u.writer);
                    self.updater.handle_write(self.now(), u, result)
                }
                Action::Withdraw(message) => {
                    let succeeded = self.service.call(&self.updater.withdrawal()).is_ok();
                    self.updater
                        .handle_withdrawal(self.now(), message, succeeded)
                }
                Action::Done(message) => return message,
            };
        }
    }

    /// Renews the announcement and fetches the data that is out of date.
    fn refresh(&mut self) -> Result<(), Failure> {
        if let Some(announcement) = self.updater.begin_round(self.now()) {
            self.service.call(&announcement)?;
        }
        if self.events.is_none() {
            self.events = Some(self.service.subscribe(&WatchEvents {})?);
            self.updater.handle_connected(self.now());
        }
        if self.updater.needs_nodes(self.now()) {
            let nodes = self.service.call(&NodesQuery::default())?;
            self.updater.handle_nodes(self.now(), nodes);
        }
        if self.updater.needs_ranking(self.now()) {
            let best = ranking(self.args, self.service)?;
            self.updater.handle_ranking(self.now(), best);
        }
        Ok(())
    }

    /// Blocks until the next round is due.
    fn wait(&mut self) {
        loop {
            let remaining = self.updater.deadline() - self.now();
            let Some(events) = &mut self.events else {
                return std::thread::sleep(remaining);
            };
            match events.next_timeout(remaining) {
                Ok(Next::Timeout) => return,
                Ok(Next::Closed) | Err(_) => self.events = None,
                Ok(Next::Item(_)) => {
                    if self.updater.handle_event(self.now()) {
                        return;
                    }
                }
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::output::{Screen, capture};
    use crate::testing::FakeService;

    const KEY: &str = "key k { algorithm hmac-sha256; secret \
                       \"AAECAwQFBgcICQoLDA0ODxAREhMUFRYXGBkaGxwdHh8=\"; };";

    fn args(name: &str, server: &str, key_file: PathBuf) -> Args {
        let name = name.to_string();
        let server = server.to_string();
        let selection = Box::default();
        Args {
            name,
            server,
            key_file,
            dns_zone: None,
            count: 3,
            ttl: 5,
            adopt: false,
            once: true,
            dry_run: false,
            json: false,
            selection,
        }
    }

    fn key_file(text: &str, mode: u32) -> (tempfile::TempDir, PathBuf) {
        let directory = tempfile::tempdir().expect("a directory");
        let path = directory.path().join("k");
        std::fs::write(&path, text).expect("written");
        std::fs::set_permissions(&path, std::fs::Permissions::from_mode(mode))
            .expect("set permissions");
        (directory, path)
    }

    #[test]
    fn invalid_arguments_are_reported() {
        let check = |args: Args, expected: &[&str]| {
            let (_, _, result) =
                capture(Screen::PIPE, |o| run(&args, &FakeService::five_nodes(), o));
            let e = result.expect_err(expected[0]).to_string();
            assert!(expected.iter().all(|w| e.contains(w)), "{e}");
        };
        let (_dir, good) = key_file(KEY, 0o600);
        let (_dir, world_readable) = key_file(KEY, 0o644);
        let (_dir, bad) = key_file("nonsense", 0o600);

        check(
            args("a..b", "127.0.0.1", good.clone()),
            &["\"a..b\" is not a DNS name"],
        );
        check(
            args(
                &format!("{}.{}.org", "a".repeat(60), "b".repeat(60)),
                "127.0.0.1",
                good.clone(),
            ),
            &["80 bytes"],
        );
        check(
            args("a.b", "127.0.0.1", "/nowhere/k".into()),
            &["/nowhere/k"],
        );
        check(args("a.b", "127.0.0.1", world_readable), &["chmod o="]);
        check(args("a.b", "127.0.0.1", bad), &["tsig-keygen"]);
        check(
            args("a.b", "127.0.0.1:x", good.clone()),
            &["127.0.0.1:x", "HOST:PORT"],
        );
        // Bind and drop a listener to find a closed port.
        let free = std::net::TcpListener::bind("127.0.0.1:0")
            .and_then(|l| l.local_addr())
            .expect("a port");
        check(
            args("a.b", &free.to_string(), good.clone()),
            &["cannot reach the name server", &free.to_string()],
        );
        let zone = Args {
            dns_zone: Some("other.org".into()),
            ..args("a.b", &free.to_string(), good)
        };
        check(zone, &["outside the zone"]);
    }

    #[test]
    fn server_address_accepts_optional_port() {
        for (text, expected) in [
            ("10.0.0.1", "10.0.0.1:53"),
            ("10.0.0.1:54", "10.0.0.1:54"),
            ("::1", "[::1]:53"),
            ("[::1]", "[::1]:53"),
            ("[::1]:54", "[::1]:54"),
        ] {
            assert_eq!(resolve_server(text).expect(text).to_string(), expected);
        }
    }
}
