//! Polls the daemon on a background thread, so that an unresponsive daemon cannot block the UI.

use crate::action::{Action, ActionHandler};
use crate::app::{Input, RetiredTable};
use crate::charts::{self, ChartRequest};
use crate::history::{Backfill, HOLD_MAX, HistorySeries, METRICS, RawHistory};
use crate::node_poller::NodePoller;
use crate::prepared::PreparedTable;
use crate::processes::ProcessDetails;
use crate::table::{BEST_COUNT, ClusterState};
use crate::targets;
use crate::waiting_jobs::WaitingList;
use peermon_api::{
    BestQuery, Connection, ConnectionExt, Error, ListZones, NodesQuery, SeriesQuery,
};
use peermon_model::Backoff;
use std::sync::Arc;
use std::sync::mpsc::{Receiver, RecvTimeoutError, Sender, SyncSender, channel, sync_channel};
use std::time::{Duration, Instant};

/// The time between lists of the waiting jobs, each of which asks other nodes.
const WAITING_JOBS_INTERVAL: Duration = Duration::from_secs(5);
/// The longest delay is short, so that the UI soon notices a restarted daemon.
const RETRY: Backoff = Backoff::new(Duration::from_millis(500), Duration::from_secs(8));
/// Maximum fraction of time spent on requests. With a large cluster on a slow machine, the refresh
/// rate drops instead of saturating a CPU.
const DUTY_CYCLE_MAX: f64 = 0.2;
/// Capacity of the queue to the UI. If the terminal blocks, the queue fills and polling stops.
const INPUT_QUEUE_LEN: usize = 8;
/// Maximum history to request, in seconds.
const BACKFILL_SECONDS_MAX: usize = 120;

/// A message to the polling thread.
enum Command {
    SetInterval(Duration),
    Pause(bool),
    /// Drops a table on the polling thread.
    Discard(#[expect(dead_code, reason = "held only to be dropped")] Box<RetiredTable>),
}

/// Reads the details of a local process, given its PID and expected age in seconds.
///
/// Returns `None` if the process does not exist or its age shows that the PID was reused.
pub type ProcessInspector = Arc<dyn Fn(u32, Option<u64>) -> Option<ProcessDetails> + Send + Sync>;

/// Handle of the polling and process inspection threads. After it is dropped, they exit as soon as
/// their current blocking call returns.
pub(crate) struct Poller {
    service: Arc<dyn Connection>,
    input_tx: SyncSender<Input>,
    commands: Sender<Command>,
    /// Inspection has its own thread because reading `/proc` files of a hung process can block.
    inspections: Option<SyncSender<(u32, Option<u64>)>>,
    pub(crate) inputs: Receiver<Input>,
}

impl Poller {
    pub(crate) fn start(
        service: Arc<dyn Connection>,
        interval: Duration,
        inspector: Option<ProcessInspector>,
    ) -> Result<Poller, String> {
        let (commands, command_rx) = channel();
        let (input_tx, inputs) = sync_channel(INPUT_QUEUE_LEN);
        let spawn_error = |e| {
            format!("cannot start the polling thread: {e}; check the process limit (ulimit -u)")
        };
        let thread = |name: &str| std::thread::Builder::new().name(name.into());

        let inspections = match inspector {
            None => None,
            Some(inspector) => {
                let (inspections, inspection_rx) = sync_channel::<(u32, Option<u64>)>(1);
                let input_tx = input_tx.clone();
                let run = move || {
                    for (pid, age_seconds) in inspection_rx {
                        let details = inspector(pid, age_seconds).unwrap_or_default();
                        if input_tx
                            .send(Input::Process(pid, Box::new(details)))
                            .is_err()
                        {
                            return;
                        }
                    }
                };
                thread("inspect").spawn(run).map_err(spawn_error)?;
                Some(inspections)
            }
        };

        let poll_service = Arc::clone(&service);
        let poll_tx = input_tx.clone();
        thread("poll")
            .spawn(move || run(&*poll_service, interval, &command_rx, &poll_tx))
            .map_err(spawn_error)?;
        Ok(Poller {
            service,
            input_tx,
            commands,
            inspections,
            inputs,
        })
    }

    pub(crate) fn poll_node(&self, id: &str) -> std::io::Result<NodePoller> {
        NodePoller::start(Arc::clone(&self.service), id.into(), self.input_tx.clone())
    }

    /// Polls for the history screen. See [`Poller::repeat`].
    pub(crate) fn poll_charts(
        &self,
        request: ChartRequest,
    ) -> std::io::Result<Sender<ChartRequest>> {
        self.repeat(
            "charts",
            charts::REFRESH_INTERVAL,
            request,
            |daemon, request| Input::Charts(Box::new(charts::fetch(daemon, request))),
        )
    }

    /// Polls for the targets screen. See [`Poller::repeat`].
    pub(crate) fn poll_targets(
        &self,
        name: Option<String>,
    ) -> std::io::Result<Sender<Option<String>>> {
        self.repeat(
            "targets",
            targets::REFRESH_INTERVAL,
            name,
            |daemon, name| Input::Targets(targets::fetch(daemon, name)),
        )
    }

    /// Starts a thread that repeats a request until the returned sender is dropped. A request that
    /// is sent replaces the current one.
    fn repeat<R: Clone + Send + 'static>(
        &self,
        name: &str,
        interval: Duration,
        mut request: R,
        fetch: fn(&dyn Connection, R) -> Input,
    ) -> std::io::Result<Sender<R>> {
        let (requests, changes) = channel();
        let daemon = Arc::clone(&self.service);
        let inputs = self.input_tx.clone();
        let run = move || {
            while inputs.send(fetch(&*daemon, request.clone())).is_ok() {
                match changes.recv_timeout(interval) {
                    Ok(next) => request = changes.try_iter().last().unwrap_or(next),
                    Err(RecvTimeoutError::Timeout) => {}
                    Err(RecvTimeoutError::Disconnected) => return,
                }
            }
        };
        std::thread::Builder::new().name(name.into()).spawn(run)?;
        Ok(requests)
    }

    /// Performs `action` on a thread of its own, which reports the result as an input.
    pub(crate) fn perform(&self, handler: &ActionHandler, action: Action) -> std::io::Result<()> {
        let handler = Arc::clone(handler);
        let inputs = self.input_tx.clone();
        let run = move || drop(inputs.send(Input::Performed(handler(action))));
        let thread = std::thread::Builder::new().name("action".into());
        thread.spawn(run).map(drop)
    }

    pub(crate) fn inspect_process(&self, pid: u32, age_seconds: Option<u64>) {
        // Requests are dropped while an earlier inspection is blocked.
        self.inspections
            .as_ref()
            .map(|l| l.try_send((pid, age_seconds)));
    }

    pub(crate) fn set_interval(&self, interval: Duration) {
        self.commands.send(Command::SetInterval(interval)).ok();
    }

    pub(crate) fn discard(&self, table: RetiredTable) {
        self.commands.send(Command::Discard(Box::new(table))).ok();
    }

    pub(crate) fn pause(&self, paused: bool) {
        self.commands.send(Command::Pause(paused)).ok();
    }
}

fn run(
    service: &dyn Connection,
    mut interval: Duration,
    command_rx: &Receiver<Command>,
    input_tx: &SyncSender<Input>,
) {
    let mut retry = RETRY;
    let mut paused = false;
    let mut last_response: Option<Instant> = None;
    let mut waiting_jobs = WaitingList::default();
    let mut jobs_due = Instant::now();
    loop {
        if input_tx.send(Input::RequestSent).is_err() {
            return;
        }

        let started = Instant::now();
        let result = fetch_cluster(service);
        let elapsed = started.elapsed();

        let failed = result.is_err();
        let wait = if failed {
            retry.next_delay()
        } else {
            retry = RETRY;
            interval
                .max(elapsed.div_f64(DUTY_CYCLE_MAX))
                .saturating_sub(elapsed)
        };

        let delivered = match result {
            Ok(cluster) => deliver(service, cluster, &mut last_response, input_tx),
            Err(e) => input_tx.send(Input::Failed(e.to_string(), wait)).is_ok(),
        };
        if !delivered {
            return;
        }

        if !failed && jobs_due <= started {
            let list = crate::waiting_jobs::fetch(service);
            jobs_due = Instant::now() + WAITING_JOBS_INTERVAL;
            if list != waiting_jobs {
                waiting_jobs.clone_from(&list);
                input_tx.send(Input::WaitingJobs(list)).ok();
            }
        }

        // If the UI blocked for long, this deadline has passed and the next poll starts
        // immediately.
        let mut next_poll = started + elapsed + wait;
        while paused || Instant::now() < next_poll {
            let command = if paused {
                command_rx
                    .recv()
                    .map_err(|_| RecvTimeoutError::Disconnected)
            } else {
                command_rx.recv_timeout(next_poll.saturating_duration_since(Instant::now()))
            };
            match command {
                Ok(Command::SetInterval(e)) => {
                    if !failed {
                        next_poll = next_poll.min(started + e);
                    }
                    interval = e;
                }
                Ok(Command::Pause(p)) => {
                    paused = p;
                    next_poll = Instant::now();
                }
                Ok(Command::Discard(_)) | Err(RecvTimeoutError::Timeout) => {}
                Err(RecvTimeoutError::Disconnected) => return,
            }
        }
    }
}

/// Sends the cluster table to the UI, and then the problems. Returns `false` if the UI has exited.
///
/// If the time since the last response would leave a gap in the sparklines (at startup, after an
/// outage or a pause, or with a long interval), this also fetches and sends the missing history.
fn deliver(
    service: &dyn Connection,
    cluster: ClusterState,
    last_response: &mut Option<Instant>,
    input_tx: &SyncSender<Input>,
) -> bool {
    let now = Instant::now();
    let gap_seconds = last_response
        .replace(now)
        .map_or(BACKFILL_SECONDS_MAX, |h| {
            (now - h).as_secs_f64().ceil() as usize
        });
    let nodes = cluster.nodes.len();
    let prepared = PreparedTable::from(cluster);
    let scales = (gap_seconds as u64 > HOLD_MAX).then(|| prepared.scales());
    if input_tx.send(Input::Table(Box::new(prepared))).is_err() {
        return false;
    }

    let problems = crate::problems::fetch(service);
    input_tx.send(Input::Problems(problems)).ok();

    // If the daemon has no history, the sparklines fill up from live updates.
    let backfill = scales.and_then(|scales| {
        Some(Backfill::new(
            &fetch_history(service, nodes, gap_seconds.min(BACKFILL_SECONDS_MAX))?,
            &scales,
        ))
    });
    backfill.is_none_or(|backfill| input_tx.send(Input::Backfill(Box::new(backfill))).is_ok())
}

/// Fetches the last `seconds` of history, at the highest resolution that fits in one response.
fn fetch_history(service: &dyn Connection, nodes: usize, seconds: usize) -> Option<RawHistory> {
    let max_points = SeriesQuery::VALUES_MAX / (nodes.max(1) * METRICS.len());
    let query = SeriesQuery {
        metric: METRICS.iter().map(|a| (*a).to_string()).collect(),
        seconds: seconds as f64,
        points: Some(seconds.min(max_points).max(1)),
        ..SeriesQuery::default()
    };

    let response = service.call(&query).ok()?;
    let series = response.series.into_iter().map(|s| HistorySeries {
        node: s.id,
        metric: s.metric,
        values: s.values,
    });
    Some(RawHistory {
        step: response.step_seconds,
        age: response.end_seconds_ago,
        series: series.collect(),
    })
}

/// Fetches the nodes, the zones and the best nodes.
pub(crate) fn fetch_cluster(service: &dyn Connection) -> Result<ClusterState, Error> {
    let nodes = service.call(&NodesQuery::default())?;
    let best = service.call(&BestQuery {
        n: BEST_COUNT,
        top_tier: true,
        ..BestQuery::default()
    })?;
    let zones = service.call(&ListZones {})?;
    Ok(ClusterState {
        nodes,
        best: best.best,
        zones,
    })
}
