//! Keeps the daemon running while a frontend's port is in use, which any local user can arrange.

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
pub(crate) struct StartError {
    pub(crate) is_port_in_use: bool,
    pub(crate) cause: Box<dyn std::error::Error + Send + Sync>,
}

/// Starts the DNS server, if there is one, and reports that the daemon is ready. Ports that are in
/// use appear as problems in `peermon status` until they have been bound.
///
/// # Errors
///
/// Fails if the DNS server cannot start for another reason.
pub(crate) fn start(
    daemon: &Daemon,
    http: &peermon_http::Server,
    start_dns: Option<StartDns>,
) -> Result<(), StartError> {
    let mut listeners = Listeners {
        cx: daemon.context(),
        http: http.listeners(),
        start_dns,
        dns: None,
    };
    match listeners.start_dns() {
        Err(error) if !error.is_port_in_use => return Err(error),
        _ => {}
    }

    daemon.register_counters(http.status_counters());
    let (urls, mut is_waiting) = listeners.report();
    daemon.notify_ready(urls);

    let set_api = daemon.api_setter();
    let runtime = daemon.runtime();
    let _entered = runtime.enter();
    daemon.context().spawn(async move {
        while is_waiting {
            tokio::time::sleep(RETRY_INTERVAL).await;
            listeners.start_dns().ok();
            let urls;
            (urls, is_waiting) = listeners.report();
            set_api(urls);
        }
        // The DNS server runs for as long as this task.
        std::future::pending::<()>().await;
    });
    Ok(())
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
    fn start_dns(&mut self) -> Result<(), StartError> {
        let Some(start) = &self.start_dns else {
            return Ok(());
        };
        let result = start();
        let problem = result.as_ref().err().map(|error| error.cause.to_string());
        self.cx.set_problem("dns.listen", problem);

        self.dns = Some(result?);
        self.start_dns = None;
        Ok(())
    }

    /// Reports the HTTP ports in use. Returns what is served, and whether any port is missing.
    fn report(&self) -> (Vec<String>, bool) {
        let mut urls = Vec::new();
        let mut problems = Vec::new();
        for state in self.http.borrow().iter().cloned() {
            match state {
                ListenerState::Serving(url) => urls.push(url),
                ListenerState::Waiting(problem) => problems.push(problem),
            }
        }
        urls.extend(self.dns.iter().flat_map(|dns| dns.urls.clone()));

        let problem = (!problems.is_empty()).then(|| problems.join(". "));
        let is_waiting = problem.is_some() || self.start_dns.is_some();
        self.cx.set_problem("api.http", problem);
        (urls, is_waiting)
    }
}
