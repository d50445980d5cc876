//! Keeps the daemon running while a frontend cannot open its port.
//!
//! Any local user can take a port, and an address may appear only after the daemon has started.
//! Neither is a reason to stop monitoring.

use peermon_agent::Daemon;
use peermon_http::ListenerState;
use peermon_runtime::Context;
use std::time::Duration;
use tokio::sync::watch;

/// Time between attempts to start the DNS server, and between updates of `peermon status`.
const RETRY_INTERVAL: Duration = Duration::from_secs(1);

/// Starts the DNS server, which not every build has.
pub(crate) type StartDns = Box<dyn Fn() -> Result<RunningDns, StartError> + Send>;

/// The DNS server, which stops on drop.
pub(crate) struct RunningDns {
    pub(crate) urls: Vec<String>,
    pub(crate) _server: Box<dyn Send>,
}

/// Why the DNS server did not start.
pub(crate) type StartError = Box<dyn std::error::Error + Send + Sync>;

/// Starts the DNS server, if there is one, and reports that the daemon is ready. Ports that cannot
/// be opened appear as problems in `peermon status`, and are tried again.
pub(crate) fn start(daemon: &Daemon, http: &peermon_http::Server, start_dns: Option<StartDns>) {
    let mut listeners = Listeners {
        cx: daemon.context(),
        http: http.listeners(),
        start_dns,
        dns: None,
    };
    listeners.start_dns();

    daemon.register_counters(http.status_counters());
    let (urls, mut is_waiting) = listeners.report();
    daemon.notify_ready(urls);

    let set_api = daemon.api_setter();
    let runtime = daemon.runtime();
    let _entered = runtime.enter();
    daemon.context().spawn(async move {
        while is_waiting {
            tokio::time::sleep(RETRY_INTERVAL).await;
            listeners.start_dns();
            let urls;
            (urls, is_waiting) = listeners.report();
            set_api(urls);
        }
        // The DNS server runs for as long as this task.
        std::future::pending::<()>().await;
    });
}

struct Listeners {
    cx: Context,
    http: watch::Receiver<Vec<ListenerState>>,
    /// Present until the DNS server runs.
    start_dns: Option<StartDns>,
    dns: Option<RunningDns>,
}

impl Listeners {
    /// Starts the DNS server if it should run but does not, and reports a failure.
    fn start_dns(&mut self) {
        let Some(start) = &self.start_dns else {
            return;
        };
        match start() {
            Ok(dns) => {
                self.cx.set_problem("dns.listen", None);
                self.dns = Some(dns);
                self.start_dns = None;
            }
            Err(error) => self.cx.set_problem("dns.listen", Some(error.to_string())),
        }
    }

    /// Reports the closed HTTP ports. Returns what is served, and whether any port is missing.
    fn report(&self) -> (Vec<String>, bool) {
        let mut urls = Vec::new();
        let mut problems = Vec::new();
        for state in self.http.borrow().iter().cloned() {
            match state {
                ListenerState::Serving(url) => urls.push(url),
                ListenerState::Waiting(problem) => problems.push(problem),
            }
        }
        self.cx.api_addresses.send_replace(urls.clone());
        urls.extend(self.dns.iter().flat_map(|dns| dns.urls.clone()));

        let problem = (!problems.is_empty()).then(|| problems.join(". "));
        let is_waiting = problem.is_some() || self.start_dns.is_some();
        self.cx.set_problem("api.http", problem);
        (urls, is_waiting)
    }
}
