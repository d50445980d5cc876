use crate::Failure;
use crate::duration::whole_seconds;
use crate::output::{Output, sanitise};
use crate::selection::SelectionArgs;
use crate::signals;
use peermon_api::{
    Announcement, Api, BestNode, BestQuery, ConnectionExt, NextEvent, NodeView, NodesQuery,
};
use peermon_dns::ddns::exchange::{ExchangeError, NameServer, RecordSet};
use peermon_dns::ddns::{self, ClusterView, Key, Leadership, NAME_BYTES_MAX, TOPIC, Updater};
use peermon_dns::limits::ANSWERS_MAX;
use std::collections::BTreeSet;
use std::net::{IpAddr, SocketAddr, ToSocketAddrs};
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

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
/// Maximum time between iterations of the update loop.
const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// Lifetime of the updater's announcement; long enough to survive a few late renewals.
const LEASE: Duration = Duration::from_secs(5);
/// Maximum age of the cached ranking.
const RANKING_AGE_MAX: Duration = Duration::from_secs(3);
/// Maximum age of the cached node list. Events normally invalidate it sooner.
const NODES_AGE_MAX: Duration = Duration::from_secs(30);
/// How often the leader rereads the records to detect external changes.
const VERIFY_INTERVAL: Duration = Duration::from_secs(5);
/// Retry delays after a transient error and after one that needs an operator.
const RETRY_DELAYS: (Duration, Duration) = (Duration::from_secs(2), Duration::from_secs(30));
/// Limit on how often the delay doubles when an updater steps down repeatedly.
const BACKOFF_DOUBLINGS_MAX: u32 = 7;

pub(crate) fn run(args: &Args, service: &dyn Api, output: &mut Output<'_>) -> Result<(), Failure> {
    let name = ddns::parse_name(&args.name).map_err(failure)?;
    if ddns::announcement(&name).len() > NAME_BYTES_MAX {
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
    check_ownership(args, &server.read().map_err(failure)?).map_err(failure)?;

    let stop = Arc::new(AtomicBool::new(false));
    for signal in signals::termination_signals() {
        let registered = signal_hook::flag::register(signal, stop.clone());
        registered.map_err(|e| Failure::new(format!("cannot handle signal {signal}: {e}")))?;
    }

    let mut update_loop = UpdateLoop::new(args, service, server, &name);
    args.report(
        &format!(
            "managing {} in zone {} on {}",
            name,
            update_loop.server.zone(),
            args.server
        ),
        None,
        output,
    )?;
    while !stop.load(Ordering::Relaxed) {
        update_loop.step(output)?;
    }
    update_loop.shutdown(output)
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
    std::fs::read_to_string(path).map_err(to_failure)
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

/// Fails if the name has addresses that peermon did not create, unless `--adopt` is set.
fn check_ownership(args: &Args, records: &RecordSet) -> Result<(), ExchangeError> {
    if args.adopt || records.writer().is_some() || records.addresses.is_empty() {
        return Ok(());
    }
    Err(ExchangeError::Unmanaged {
        name: args.name.clone(),
        addresses: format_addresses(&records.addresses),
    })
}

fn format_addresses(addresses: &BTreeSet<IpAddr>) -> String {
    match addresses.len() {
        0 => "no address".into(),
        _ => addresses
            .iter()
            .map(ToString::to_string)
            .collect::<Vec<_>>()
            .join(", "),
    }
}

/// Sends (or, with `--dry-run`, prints) a single update without leader election.
fn update_once(
    args: &Args,
    service: &dyn Api,
    server: &NameServer,
    name: &impl std::fmt::Display,
    output: &mut Output<'_>,
) -> Result<(), Failure> {
    let records = server.read().map_err(failure)?;
    check_ownership(args, &records).map_err(failure)?;

    let (nodes, best) = (
        service.nodes(&NodesQuery::default())?,
        ranking(args, service)?,
    );
    if best.is_empty() {
        return Err(Failure::new(
            "no eligible nodes, so DNS was not updated; see `peermon best --explain`",
        ));
    }

    let id = service.status()?.id;
    let fqdn = ddns::parse_name(&args.name).map_err(failure)?;
    let view = ClusterView {
        nodes: &nodes,
        best: &best,
    };
    let desired = Updater::new(&fqdn, peermon_model::Instant::ZERO)
        .desired_addresses(view, args.count.into());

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

fn retry_after(e: &ExchangeError) -> Duration {
    if e.is_transient() {
        RETRY_DELAYS.0
    } else {
        RETRY_DELAYS.1
    }
}

fn ranking(args: &Args, service: &dyn Api) -> Result<Vec<BestNode>, Failure> {
    Ok(service
        .best(&args.selection.query(Some(BestQuery::N_MAX)))?
        .best)
}

/// State of a running `peermon dns` command.
struct UpdateLoop<'a> {
    args: &'a Args,
    service: &'a dyn Api,
    server: NameServer,
    updater: Updater,
    announcement: Announcement,
    started: Instant,
    events: Option<peermon_api::EventStream>,
    nodes: Vec<NodeView>,
    best: Vec<BestNode>,
    nodes_at: Option<Instant>,
    best_at: Option<Instant>,
    /// An event arrived after `nodes` was fetched.
    stale: bool,
    read_at: Option<Instant>,
    written: Option<BTreeSet<IpAddr>>,
    not_before: Instant,
    /// This node gave up leadership after a failed update and is waiting for the server to recover.
    stepped_down: bool,
    /// Step-downs since the last successful update. Drives the backoff, because a server can accept
    /// the permission check yet reject every update.
    step_downs: u32,
    last_message: String,
}

impl<'a> UpdateLoop<'a> {
    fn new(args: &'a Args, service: &'a dyn Api, server: NameServer, name: &ddns::Name) -> Self {
        let now = Instant::now();
        UpdateLoop {
            args,
            service,
            server,
            updater: Updater::new(name, peermon_model::Instant::ZERO),
            announcement: Announcement {
                topic: TOPIC.into(),
                text: ddns::announcement(name),
                seconds: LEASE.as_secs_f64(),
            },
            started: now,
            events: None,
            nodes: Vec::new(),
            best: Vec::new(),
            nodes_at: None,
            best_at: None,
            stale: true,
            read_at: None,
            written: None,
            not_before: now,
            stepped_down: false,
            step_downs: 0,
            last_message: String::new(),
        }
    }

    /// Runs one iteration, then blocks until the next is due.
    fn step(&mut self, output: &mut Output<'_>) -> Result<(), Failure> {
        let started = Instant::now();
        let line = match self.refresh() {
            Ok(()) => self.reconcile(),
            // The daemon may be restarting. Another updater can take over meanwhile.
            Err(e) => Some(format!("cannot query the local daemon: {e}")),
        };
        if let Some(line) = line.filter(|l| *l != self.last_message) {
            self.args.report(&line, self.written.as_ref(), output)?;
            self.last_message = line;
        }

        self.wait(started + POLL_INTERVAL);
        Ok(())
    }

    /// Blocks until `deadline` or a cluster event. Bursts of events are coalesced.
    fn wait(&mut self, deadline: Instant) {
        loop {
            let remaining = deadline.saturating_duration_since(Instant::now());
            let event = match &self.events {
                Some(stream) => stream.next(remaining),
                None => {
                    std::thread::sleep(remaining);
                    NextEvent::Timeout
                }
            };
            match event {
                NextEvent::Timeout => return,
                NextEvent::Closed => self.events = None,
                NextEvent::Event(_) => {
                    let first = !std::mem::replace(&mut self.stale, true);
                    if first && self.best_at.is_none_or(|at| at.elapsed() >= POLL_INTERVAL) {
                        return;
                    }
                }
            }
        }
    }

    /// Renews the announcement and refetches cached data that is out of date.
    fn refresh(&mut self) -> Result<(), Failure> {
        if !self.stepped_down {
            self.service.call(&self.announcement)?;
        }
        if self.events.is_none() {
            self.events = Some(self.service.events()?);
            self.stale = true;
            // A restarted daemon needs time to learn about the other updaters.
            self.updater
                .restart(peermon_model::Instant::ZERO + self.started.elapsed());
        }

        let expired = |at: Option<Instant>, max_age| at.is_none_or(|at| at.elapsed() >= max_age);
        if self.stale || expired(self.nodes_at, NODES_AGE_MAX) {
            self.stale = false;
            self.nodes = self.service.nodes(&NodesQuery::default())?;
            self.nodes_at = Some(Instant::now());
            self.best_at = None;
        }
        if expired(self.best_at, RANKING_AGE_MAX) {
            self.best = ranking(self.args, self.service)?;
            self.best_at = Some(Instant::now());
        }
        Ok(())
    }

    /// Withdraws the announcement so that another updater, if there is one, takes over.
    fn step_down(&mut self) {
        let view = ClusterView {
            nodes: &self.nodes,
            best: &self.best,
        };
        // The lease expires even if the withdrawal fails.
        self.stepped_down =
            self.updater.has_standby(view) && self.service.call(&self.withdrawal()).is_ok();
        if self.stepped_down {
            let pause = self.not_before.saturating_duration_since(Instant::now());
            self.not_before += pause * ((1 << self.step_downs) - 1);
            self.step_downs = (self.step_downs + 1).min(BACKOFF_DOUBLINGS_MAX);
        }
    }

    /// Rejoins the election if the name server accepts updates again. Returns whether it did.
    fn try_resume(&mut self, now: peermon_model::Instant) -> bool {
        // Skip the backoff if no other updater is left.
        if Instant::now() < self.not_before
            && self.updater.has_standby(ClusterView {
                nodes: &self.nodes,
                best: &self.best,
            })
        {
            return false;
        }
        match self.server.check() {
            Ok(()) => {
                self.stepped_down = false;
                self.updater.restart(now);
                true
            }
            Err(e) => {
                self.not_before = Instant::now() + retry_after(&e);
                false
            }
        }
    }

    fn withdrawal(&self) -> Announcement {
        Announcement {
            seconds: 0.0,
            ..self.announcement.clone()
        }
    }

    /// Updates the records if this node is the leader. Returns a status message, if any.
    fn reconcile(&mut self) -> Option<String> {
        let now = peermon_model::Instant::ZERO + self.started.elapsed();
        let name = &self.args.name;
        if self.stepped_down {
            return self.try_resume(now).then(|| {
                format!("the name server accepts updates again; resuming management of {name}")
            });
        }

        let view = ClusterView {
            nodes: &self.nodes,
            best: &self.best,
        };
        let leadership = self.updater.leadership(view, now);
        if leadership != Leadership::Leader {
            self.written = None;
        }

        match leadership {
            Leadership::Starting => None,
            Leadership::NotAnnounced => Some(
                "cannot announce this updater: the node is listen-only or its record is full"
                    .into(),
            ),
            Leadership::Follower(other, id) => Some(format!(
                "{other} ({}) manages {name}; standing by",
                id.get(..8).unwrap_or(&id)
            )),
            Leadership::Yielding(id) => Some(format!(
                "unreachable node {id} manages {name}; yielding for {} s",
                ddns::YIELD_DURATION.as_secs()
            )),
            Leadership::Leader if Instant::now() < self.not_before => None,
            Leadership::Leader => match self.update(now) {
                Ok(line) => {
                    self.step_downs = 0;
                    line
                }
                Err(e) => {
                    self.written = None;
                    self.not_before = Instant::now() + retry_after(&e);
                    // Stepping down cannot help with errors that every updater would get.
                    if !matches!(
                        e,
                        ExchangeError::Conflict(_)
                            | ExchangeError::Unmanaged { .. }
                            | ExchangeError::Alias { .. }
                    ) {
                        self.step_down();
                    }
                    let suffix = if self.stepped_down {
                        "; handing over to another updater"
                    } else {
                        ""
                    };
                    Some(format!("{name} could not be updated: {e}{suffix}"))
                }
            },
        }
    }

    fn update(&mut self, now: peermon_model::Instant) -> Result<Option<String>, ExchangeError> {
        let view = ClusterView {
            nodes: &self.nodes,
            best: &self.best,
        };
        let desired = self.updater.desired_addresses(view, self.args.count.into());
        let due = self
            .read_at
            .is_none_or(|at| at.elapsed() >= VERIFY_INTERVAL);
        if self.written.as_ref() == Some(&desired) && !due {
            return Ok(None);
        }

        let records = self.server.read()?;
        self.read_at = Some(Instant::now());
        check_ownership(self.args, &records)?;
        let local_id = self.nodes.iter().find(|n| n.this).map_or("", |n| &n.id);
        if !self.updater.may_overwrite(&records, view, local_id, now) {
            return Ok(None);
        }

        let written_by_us = records.writer() == Some(local_id);
        if written_by_us
            && records.addresses == desired
            && (desired.is_empty() || records.ttl == self.args.ttl)
        {
            let first = self.written.replace(desired).is_none();
            return Ok(first.then(|| {
                format!(
                    "{} is {}",
                    self.args.name,
                    format_addresses(&records.addresses)
                )
            }));
        }

        self.server
            .write(&records, &desired, self.args.ttl, local_id)?;
        self.updater.record_write();
        let line = format!(
            "{} is now {} (was {})",
            self.args.name,
            format_addresses(&desired),
            format_addresses(&records.addresses)
        );
        self.written = Some(desired);
        Ok(Some(line))
    }

    /// Withdraws the announcement so that another updater takes over immediately.
    fn shutdown(&mut self, output: &mut Output<'_>) -> Result<(), Failure> {
        // The lease expires even if the withdrawal fails.
        drop(self.service.call(&self.withdrawal()));
        if !self.updater.has_standby(ClusterView {
            nodes: &self.nodes,
            best: &self.best,
        }) {
            output.hint(&format!(
                "No other node manages {}; its records will no longer be updated.",
                self.args.name
            ))?;
        }
        Ok(())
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
        let (name, server) = (name.to_string(), server.to_string());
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
