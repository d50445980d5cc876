use crate::Failure;
use crate::cli::ConnectArgs;
use crate::connect::read_token_file;
use crate::features::FEATURES;
use crate::listeners;
use crate::output::Output;
use peermon_agent::config::{DefaultPaths, sample};
use peermon_agent::{Config, Daemon, Features, Overrides};
use peermon_http::{Backend, Certificate, Server};
use rustix::process::{Pid, Signal, getppid, set_parent_process_death_signal};
use signal_hook::consts::{SIGINT, SIGTERM};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

/// Run a node: collect metrics, gossip with peers and serve the API
///
/// Flags override environment variables (PEERMON_*), which override the configuration file. SIGHUP
/// reloads the file. On SIGTERM or SIGINT, the daemon leaves the cluster and exits.
#[derive(clap::Args, Debug, Default)]
#[command(after_help = "\
Examples:
  peermon daemon                    # run with the saved or a new cluster key
  peermon daemon --join 10.0.0.7 --cluster-key-file /etc/peermon/cluster.keys
  peermon daemon --name web-1 --label rack=r1 --listen 10.0.0.8:19810
  peermon daemon --print-config     # show the effective configuration")]
pub(crate) struct Args {
    /// Node name [default: the host name]
    #[arg(long)]
    name: Option<String>,
    /// Gossip address (repeatable); port 0 picks a free port
    #[arg(long, value_name = "ADDR:PORT")]
    listen: Vec<String>,
    /// HTTP API address, or off; a non-loopback address requires --token-file
    #[arg(long, value_name = "ADDR:PORT|off")]
    http: Option<String>,
    /// HTTPS API address; the certificate is self-signed unless one is configured
    #[arg(long, value_name = "ADDR:PORT")]
    https: Option<String>,
    /// Network, such as 10.1.0.0/24, that may read without a login (repeatable). It sees all
    /// metrics, history, alerts and settings, and the names of users, jobs and processes
    #[arg(long, value_name = "NETWORK")]
    anonymous_viewers: Vec<String>,
    /// Unix socket for the API, which commands use by default
    #[arg(long, value_name = "PATH")]
    socket: Option<PathBuf>,
    /// Directory for the node key, cluster keys and known peers
    #[arg(long, value_name = "DIR")]
    state_dir: Option<PathBuf>,
    /// Address of an existing member (repeatable); retried until one responds
    #[arg(long, value_name = "ADDR:PORT")]
    join: Vec<String>,
    /// Cluster key file [default: in the state directory]
    #[arg(long, value_name = "FILE")]
    cluster_key_file: Option<PathBuf>,
    /// Configuration file, which must exist
    #[arg(long, value_name = "FILE")]
    config: Option<PathBuf>,
    /// Receive and serve cluster metrics without publishing this machine's
    #[arg(long)]
    listen_only: bool,
    /// Time between samples, such as 1s or 500ms; use the same value on all nodes
    #[arg(long, value_name = "DURATION")]
    period: Option<String>,
    /// CPU limit for optional collectors, such as 1% of one core per 32 CPUs, or off
    #[arg(long, value_name = "PERCENT|off")]
    cpu_budget: Option<String>,
    /// Use real-time priority and locked memory if permitted
    #[arg(long, value_name = "auto|off")]
    realtime: Option<String>,
    /// Publish a recorded trace instead of real metrics: a built-in trace name or a file. The node then has no GPUs,
    /// and does not measure its jobs
    #[arg(long, value_name = "TRACE")]
    replay: Option<String>,
    /// Monitor the host whose root file system is mounted at DIR, for use in a container
    #[arg(long, value_name = "DIR")]
    host_root: Option<PathBuf>,
    /// Label for this node (repeatable)
    #[arg(long, value_name = "KEY=VALUE")]
    label: Vec<String>,
    /// Log level: error, warn, info, debug or trace
    #[arg(long, value_name = "LEVEL")]
    log: Option<String>,
    /// Log format: text or json
    #[arg(long, value_name = "FORMAT")]
    log_format: Option<String>,
    /// Print the effective configuration, without credentials, and exit
    #[arg(long)]
    print_config: bool,
    /// Print a commented configuration file with all options and exit
    #[arg(long)]
    print_sample_config: bool,
    /// Exit when the parent process, which must have this PID, exits
    #[arg(long, hide = true, value_name = "PID")]
    with_parent: Option<i32>,
    /// For testing: panic once in a part, such as collector:load or source:NAME (repeatable)
    #[arg(long, hide = true, value_name = "KIND:NAME")]
    inject_panic: Vec<String>,
}

pub(crate) fn run(
    args: &Args,
    connection: &ConnectArgs,
    output: &mut Output<'_>,
) -> Result<(), Failure> {
    let parent = args.with_parent;
    #[cfg(feature = "updates")]
    let parent = peermon_updates::trial_parent().or(parent);
    if let Some(parent) = parent {
        exit_with_parent(parent)?;
    }

    if args.print_sample_config {
        return sample(Features(FEATURES))
            .lines()
            .try_for_each(|line| output.line(line));
    }

    let flags = overrides(args, connection)?;
    if args.print_config {
        return print_config(&Config::load(&flags).map_err(failure_with_causes)?, output);
    }
    let config = Config::load_and_claim(&flags).map_err(failure_with_causes);

    #[cfg(feature = "updates")]
    {
        use peermon_updates::Launch;

        let (state_dir, sections) = match &config {
            Ok(config) => (config.node.state_dir.clone(), config.sections.clone()),
            Err(_) => read_config_leniently(args),
        };
        match peermon_updates::launch(&state_dir, &sections) {
            Ok(Launch::Run) => {}
            Ok(Launch::Exit) => return Ok(()),
            Err(problem) => {
                output.hint(&format!("peermon: not using the stored update: {problem}"))?;
            }
        }
    }

    let mut config = config?;
    config.owns_process = true;
    peermon_runtime::panic::inject(&args.inject_panic);
    match serve(config)? {
        #[cfg(feature = "updates")]
        Stopped::ForRestart => Err(Failure::new(format!(
            "cannot restart: {}; start the daemon again",
            peermon_updates::restart()
        ))),
        #[cfg(not(feature = "updates"))]
        Stopped::ForRestart => Err(Failure::new("safe mode has ended; start the daemon again")),
        Stopped::Finally => Ok(()),
    }
}

/// Why the daemon stopped.
enum Stopped {
    Finally,
    ForRestart,
}

/// Returns the state directory and the contents of a configuration file that this version rejects.
/// The file may be valid for a newer release in that directory.
fn read_config_leniently(args: &Args) -> (PathBuf, toml::Table) {
    let defaults = DefaultPaths::for_current_user();
    let given = |flag: &Option<PathBuf>, variable: &str| {
        let from_environment = || std::env::var_os(variable).map(PathBuf::from);
        flag.clone().or_else(from_environment)
    };

    let file = given(&args.config, "PEERMON_CONFIG").unwrap_or(defaults.config.clone());
    let bytes = file.is_file().then(|| std::fs::read(&file).ok()).flatten();
    let text = bytes.and_then(|bytes| peermon_model::text::decode(&bytes).ok());
    let table: Option<toml::Table> = text.and_then(|text| text.parse().ok());
    let table = table.unwrap_or_default();
    let state_dir = given(&args.state_dir, "PEERMON_STATE_DIR")
        .or_else(|| Some(table.get("state_dir")?.as_str()?.into()))
        .unwrap_or_else(|| defaults.own_state_dir());
    (state_dir, table)
}

/// Starts the daemon and its frontends, and blocks until shutdown.
fn serve(config: Config) -> Result<Stopped, Failure> {
    let _logging = peermon_agent::init_log(config.log);
    let _local_directory = config
        .prepare_local_directory()
        .map_err(failure_with_causes)?;
    let socket = config.api.socket.clone();
    let api = config.api.clone();
    let dns = Some(config.dns.clone()).filter(|dns| !dns.listen.is_empty());
    if dns.is_some() && !cfg!(feature = "dns") {
        return Err(Failure::new(
            "this build has no DNS server; remove dns.listen, or build with the feature `dns`",
        ));
    }
    let token = api.token_file.as_deref().map(read_token_file).transpose()?;
    let proxy_secret = api.proxy_secret_file.as_deref().map(read_token_file);
    let proxy_secret = proxy_secret.transpose()?;
    let state_dir = config.node.state_dir.clone();

    let thread = peermon_agent::Executor::start("api")
        .map_err(|error| Failure::new(format!("cannot start the thread of the API: {error}")))?;
    let mut daemon = Daemon::start(config).map_err(failure_with_causes)?;
    let server = match start_http(&daemon, &thread, api, token, proxy_secret, &state_dir) {
        Ok(server) => server,
        Err(e) => {
            daemon.stop();
            return Err(e);
        }
    };

    if let Some(socket) = socket {
        let runtime = daemon.runtime();
        let _entered = runtime.enter();
        peermon_files::share_table(&daemon.context(), socket);
    }
    #[cfg(feature = "dns")]
    let dns = dns.map(|options| crate::dns_server::starter(&daemon, options));
    #[cfg(not(feature = "dns"))]
    let dns = None;
    listeners::start(&daemon, &server, dns);

    // A signal takes precedence over a restart that is already in progress.
    let signalled = Arc::new(AtomicBool::new(false));
    for signal in [SIGTERM, SIGINT] {
        signal_hook::flag::register(signal, Arc::clone(&signalled)).ok();
    }
    #[cfg(feature = "updates")]
    {
        let handle = daemon.stop_handle();
        daemon.runtime().spawn(async move {
            peermon_updates::restart_requested().await;
            handle.stop_for_restart();
        });
    }

    if daemon.context().is_in_safe_mode {
        let handle = daemon.stop_handle();
        daemon.runtime().spawn(async move {
            tokio::time::sleep(peermon_agent::SAFE_MODE_DURATION).await;
            handle.stop_for_restart();
        });
    }
    daemon.join();
    server.stop();
    drop(thread);
    let is_restarting = daemon.stop_handle().is_restarting();
    let has_failed = daemon.has_failed();
    drop(daemon);
    if has_failed {
        return Err(Failure::new(
            "the daemon stopped after a panic; start it again, and please report this bug with its \
             log",
        ));
    }
    Ok(match is_restarting && !signalled.load(Ordering::SeqCst) {
        true => Stopped::ForRestart,
        false => Stopped::Finally,
    })
}

fn start_http(
    daemon: &Daemon,
    thread: &peermon_agent::Executor,
    api: peermon_agent::config::Api,
    token: Option<String>,
    proxy_secret: Option<String>,
    state_dir: &Path,
) -> Result<Server, Failure> {
    let https = match (api.https, api.tls_cert_file.zip(api.tls_key_file)) {
        (None, _) => None,
        (Some(address), Some((chain, key))) => Some((address, Certificate { chain, key })),
        (Some(address), None) => Some((address, self_signed(daemon, address.ip(), state_dir)?)),
    };
    let config = peermon_http::Config {
        tcp: api.http.into_iter().collect(),
        https,
        unix: api.socket,
        token,
        proxy_secret,
        admin_group: api.admin_group,
        anonymous_viewers: api.anonymous_viewers.0,
        sessions_file: Some(state_dir.join("sessions.json")),
        ..Default::default()
    };
    let service = daemon.service();
    let render = move |accept: &str| peermon_http::metrics::node_text(&*service, accept);
    peermon_compat::serve_metrics(&daemon.context(), render);

    let backend = Backend {
        service: daemon.service(),
        endpoints: daemon.context().router,
        tokens: Some(Arc::new(peermon_access::Credentials::new(
            &daemon.context(),
        ))),
        memory: daemon.context().memory,
        runtime: daemon.runtime(),
    };
    Server::start_on(thread.handle(), config, backend).map_err(failure_with_causes)
}

/// Returns a certificate for this node's names and addresses.
fn self_signed(
    daemon: &Daemon,
    listen: std::net::IpAddr,
    dir: &Path,
) -> Result<Certificate, Failure> {
    let host = daemon.context().host;
    let host_name = rustix::system::uname()
        .nodename()
        .to_string_lossy()
        .into_owned();
    let mut names = vec![host.name(), host_name, listen.to_string()];
    names.extend(["localhost", "127.0.0.1", "::1"].map(String::from));
    if let Some(node) = host.table().node(&host.id()) {
        names.extend(
            node.record
                .addresses
                .iter()
                .map(|address| address.ip().to_string()),
        );
    }
    names.retain(|name| name.is_ascii());

    Certificate::self_signed(dir, names).map_err(|error| {
        Failure::new(format!(
            "cannot create an HTTPS certificate in {}: {error}; set api.tls_cert_file instead",
            dir.display()
        ))
    })
}

fn failure_with_causes(e: impl std::error::Error) -> Failure {
    // Append only the causes that the message does not already include.
    let mut text = e.to_string();
    let mut cause = e.source();
    while let Some(source) = cause {
        let source_text = source.to_string();
        if !text.contains(&source_text) {
            text = format!("{text}: {source_text}");
        }
        cause = source.source();
    }
    Failure::new(text)
}

/// Converts the path given for `flag` to a string. Configuration values must be UTF-8.
pub(crate) fn path_to_string(flag: &str, path: &Path) -> Result<String, Failure> {
    let text = path.to_str().map(ToString::to_string);
    text.ok_or_else(|| {
        Failure::new(format!(
            "{flag} {} is not UTF-8; choose another path",
            path.display()
        ))
    })
}

/// Converts command-line flags to configuration overrides.
fn overrides(args: &Args, connection: &ConnectArgs) -> Result<Overrides, Failure> {
    let mut flags = Overrides::default();
    flags.features = Features(FEATURES);
    flags.config.clone_from(&args.config);

    let paths = [
        ("--socket", "api.socket", &args.socket),
        ("--host-root", "host_root", &args.host_root),
        ("--state-dir", "state_dir", &args.state_dir),
        (
            "--cluster-key-file",
            "cluster_key_file",
            &args.cluster_key_file,
        ),
        ("--token-file", "api.token_file", &connection.token_file),
    ];
    for (flag, key, path) in paths {
        if let Some(path) = path {
            flags.set(key, path_to_string(flag, path)?);
        }
    }

    let strings = [
        ("name", &args.name),
        ("api.http", &args.http),
        ("api.https", &args.https),
        ("period", &args.period),
        ("cpu_budget", &args.cpu_budget),
        ("realtime", &args.realtime),
        ("log.level", &args.log),
        ("log.format", &args.log_format),
    ];
    for (key, value) in strings {
        if let Some(value) = value {
            flags.set(key, value);
        }
    }

    for (key, list) in [
        ("gossip.listen", &args.listen),
        ("api.anonymous_viewers", &args.anonymous_viewers),
        ("join", &args.join),
        ("labels", &args.label),
    ] {
        if !list.is_empty() {
            flags.list(key, list.clone());
        }
    }

    if args.listen_only {
        flags.set("listen_only", "true");
    }
    if let Some(trace) = &args.replay {
        flags.set("sample_source", format!("replay:{trace}"));
    }
    Ok(flags)
}

/// Prints the effective configuration as TOML.
fn print_config(config: &Config, output: &mut Output<'_>) -> Result<(), Failure> {
    match config.origin.as_ref().and_then(|o| o.file.as_ref()) {
        Some(file) => output.line(&format!(
            "# from {}, the environment and the flags",
            file.display()
        ))?,
        None => output.line("# from the environment and the flags (no configuration file)")?,
    }
    config.lines().iter().try_for_each(|line| output.line(line))
}

/// Asks the kernel to kill this process when its parent exits.
fn exit_with_parent(parent: i32) -> Result<(), Failure> {
    let to_failure = |e| Failure::new(format!("cannot monitor parent process {parent}: {e}"));
    set_parent_process_death_signal(Some(Signal::KILL)).map_err(to_failure)?;
    // The parent may have exited before the call above.
    match getppid().map(Pid::as_raw_pid) {
        Some(p) if p == parent => Ok(()),
        _ => Err(Failure::new(format!("parent process {parent} has exited"))),
    }
}
