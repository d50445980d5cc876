//! The history screen: charts of one node's stored metrics over a chosen period.

use peermon_api::chart::{Chart, ChartSeries};
use peermon_api::history::StoredEventsQuery;
use peermon_api::query::{ChartValues, Evaluate};
use peermon_api::{Connection, ConnectionExt, JournalEvent};
use peermon_model::Timestamp;
use ratatui::crossterm::event::KeyCode;
use std::time::Duration;

/// The periods that the keys 1 to 6 choose, with their lengths in minutes.
pub(crate) const PERIODS: [(&str, u64); 6] = [
    ("10m", 10),
    ("1h", 60),
    ("6h", 360),
    ("1d", 1440),
    ("7d", 10_080),
    ("30d", 43_200),
];
/// Only the idle time of this counter is read. The charts show the rest.
const CPU_SECONDS: &str = "node_cpu_seconds_total";

/// A group of charts.
pub(crate) struct Tab {
    pub(crate) name: &'static str,
    /// The label that names the device or user of each chart.
    label: &'static str,
    /// The metrics, each with the text that follows the label's value in the title.
    metrics: &'static [(&'static str, &'static str)],
}

pub(crate) const TABS: [Tab; 7] = [
    Tab {
        name: "Main",
        label: "",
        metrics: &[
            ("peermon_cpu_busy_ratio", "cpu.busy"),
            ("peermon_load_1", "load.1"),
            ("peermon_mem_available_bytes", "mem.available"),
            ("peermon_disk_busy_ratio", "disk.busy"),
            ("peermon_net_rx_bytes_per_second", "net.rx.rate"),
            ("peermon_net_tx_bytes_per_second", "net.tx.rate"),
        ],
    },
    Tab {
        name: "CPUs",
        label: "cpu",
        metrics: &[(CPU_SECONDS, "busy")],
    },
    Tab {
        name: "Disks",
        label: "device",
        metrics: &[
            ("node_disk_read_bytes_total", "read"),
            ("node_disk_written_bytes_total", "written"),
        ],
    },
    Tab {
        name: "Network",
        label: "device",
        metrics: &[
            ("node_network_receive_bytes_total", "received"),
            ("node_network_transmit_bytes_total", "sent"),
        ],
    },
    Tab {
        name: "Space",
        label: "mountpoint",
        metrics: &[("peermon_filesystem_used_ratio", "used")],
    },
    Tab {
        name: "GPUs",
        label: "gpu",
        metrics: &[
            ("peermon_gpu_device_busy_ratio", "busy"),
            ("peermon_gpu_sm_active_ratio", "multiprocessors"),
            ("peermon_gpu_device_mem_used_bytes", "memory"),
        ],
    },
    Tab {
        name: "Users",
        label: "user",
        metrics: &[
            ("peermon_user_cpus", "CPUs"),
            ("peermon_user_memory_bytes", "memory"),
        ],
    },
];
/// About the number of dots across a chart.
const POINTS: u32 = 240;
pub(crate) const REFRESH_INTERVAL: Duration = Duration::from_secs(10);

impl Tab {
    /// Returns the title of a series' chart, such as `eth0 sent` or `CPU 3 busy`.
    pub(crate) fn title(&self, series: &ChartSeries) -> String {
        let subject = self.subject(series);
        let measure = self.position(series).map_or("", |i| self.metrics[i].1);
        match self.label {
            "" => measure.into(),
            "cpu" | "gpu" => format!("{} {subject} {measure}", self.label.to_uppercase()),
            _ => format!("{subject} {measure}"),
        }
    }

    fn selector(&self) -> String {
        let names = Vec::from_iter(self.metrics.iter().map(|(name, _)| *name));
        match names[..] {
            [CPU_SECONDS] => format!(r#"{CPU_SECONDS}{{mode="idle"}}"#),
            _ => format!(r#"{{__name__=~"{}"}}"#, names.join("|")),
        }
    }

    /// Puts the charts of each device together, and numbered devices in numerical order.
    fn sort(&self, series: &mut [ChartSeries]) {
        series.sort_by_cached_key(|series| {
            let subject = self.subject(series);
            let number = subject.parse::<u32>().ok();
            (number, subject.to_string(), self.position(series))
        });
    }

    fn subject<'a>(&self, series: &'a ChartSeries) -> &'a str {
        series.labels.get(self.label).map_or("", String::as_str)
    }

    fn position(&self, series: &ChartSeries) -> Option<usize> {
        self.metrics
            .iter()
            .position(|(metric, _)| *metric == series.metric)
    }
}

/// What the history screen asks the daemon for.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct ChartRequest {
    pub(crate) node: String,
    pub(crate) tab: usize,
    pub(crate) period: usize,
    /// The end of the period, or `None` to follow the present.
    pub(crate) to: Option<Timestamp>,
    /// The prefix of the kinds of events to mark.
    event_kind: &'static str,
}

/// The answer to a [`ChartRequest`].
#[derive(Clone, PartialEq, Debug)]
pub struct ChartData {
    /// The request.
    pub request: ChartRequest,
    /// The series, or an error message.
    pub history: Result<Chart, String>,
    /// The node's events in the period, oldest first.
    pub events: Vec<JournalEvent>,
}

/// The state of the history screen.
#[derive(Clone, PartialEq, Debug)]
pub(crate) struct Charts {
    pub(crate) request: ChartRequest,
    pub(crate) data: Option<ChartData>,
    /// The index of the first row of charts on the screen.
    pub(crate) scroll: usize,
    /// The daemon's time, as of the last answer that followed the present.
    present: Option<Timestamp>,
}

impl Charts {
    pub(crate) fn new(node: String, cluster_size: usize) -> Charts {
        // Other kinds of events require a request to every node.
        let event_kind = if cluster_size > 64 { "member." } else { "" };
        let request = ChartRequest {
            node,
            tab: 0,
            period: 1,
            to: None,
            event_kind,
        };
        Charts {
            request,
            data: None,
            scroll: 0,
            present: None,
        }
    }

    /// Handles a key, and returns whether the request has changed.
    pub(crate) fn handle_key(&mut self, key: KeyCode, scroll_max: usize) -> bool {
        let before = self.request.clone();
        let request = &mut self.request;
        let half = Duration::from_mins(PERIODS[request.period].1 / 2);
        match key {
            KeyCode::Char(digit @ '1'..='6') => request.period = digit as usize - '1' as usize,
            KeyCode::Tab => request.tab = (request.tab + 1) % TABS.len(),
            KeyCode::BackTab => request.tab = (request.tab + TABS.len() - 1) % TABS.len(),
            KeyCode::Left | KeyCode::Char('h') => {
                request.to = request.to.or(self.present).map(|to| to - half);
            }
            KeyCode::Right | KeyCode::Char('l') => {
                request.to = request
                    .to
                    .map(|to| to + half)
                    .filter(|to| Some(*to) < self.present);
            }
            KeyCode::End => request.to = None,
            KeyCode::Up | KeyCode::Char('k') => self.scroll = self.scroll.saturating_sub(1),
            KeyCode::Down | KeyCode::Char('j') => self.scroll = scroll_max.min(self.scroll + 1),
            _ => {}
        }

        if request.tab != before.tab {
            self.scroll = 0;
        }
        self.data.take_if(|data| data.request != *request);
        *request != before
    }

    /// Shows an answer, unless it belongs to an earlier request.
    pub(crate) fn update(&mut self, data: ChartData) {
        if let (None, Ok(history)) = (data.request.to, &data.history) {
            self.present = Some(history.to);
        }
        if data.request == self.request {
            self.data = Some(data);
        }
    }
}

pub(crate) fn fetch(daemon: &dyn Connection, request: ChartRequest) -> ChartData {
    let nodes = Some(request.node.clone());
    let to = request.to;
    let last = Some(PERIODS[request.period].1 as f64 * 60.0);
    let tab = &TABS[request.tab];
    let query = Evaluate {
        query: tab.selector(),
        nodes: nodes.clone(),
        to,
        last,
        points: Some(POINTS),
        chart: Some(ChartValues::Bands),
        ..Evaluate::default()
    };
    let result = daemon.call(&query);
    let mut history = result.map(|evaluation| Chart::new(evaluation, &query.query));
    if let Ok(history) = &mut history {
        let is_cpu = |series: &&mut ChartSeries| series.metric == CPU_SECONDS;
        history
            .series
            .iter_mut()
            .filter(is_cpu)
            .for_each(idle_to_busy);
        tab.sort(&mut history.series);
    }

    let kind = request.event_kind.into();
    let events = daemon.call(&StoredEventsQuery {
        kind,
        nodes,
        to,
        last,
        brief: true,
        ..Default::default()
    });
    ChartData {
        request,
        history: history.map_err(|error| error.to_string()),
        events: events.map(|stored| stored.events).unwrap_or_default(),
    }
}

/// Converts idle seconds per second to the share of the time in which the CPU was not idle.
fn idle_to_busy(series: &mut ChartSeries) {
    let busy = |idle: f64| (1.0 - idle).clamp(0.0, 1.0);
    for (_, value) in &mut series.points {
        *value = busy(*value);
    }
    for band in &mut series.bands {
        *band = (busy(band.1), busy(band.0));
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use peermon_model::{Kind, Unit};

    #[test]
    fn idle_time_is_shown_as_its_complement() {
        let time = Timestamp::from_seconds(1.0);
        let mut series = ChartSeries {
            node: "n1".into(),
            metric: CPU_SECONDS.into(),
            labels: Default::default(),
            unit: Unit::Ratio,
            kind: Kind::Counter,
            points: vec![(time, 0.75)],
            bands: vec![(0.5, 1.01)],
            forecast: None,
        };
        idle_to_busy(&mut series);
        assert_eq!(series.points, [(time, 0.25)]);
        assert_eq!(series.bands, [(0.0, 0.5)]);
    }

    fn titles(tab: &Tab, subjects: &[&str]) -> Vec<String> {
        let mut series = Vec::new();
        for (metric, _) in tab.metrics {
            series.extend(subjects.iter().map(|subject| ChartSeries {
                node: "n1".into(),
                metric: (*metric).into(),
                labels: [(tab.label.into(), (*subject).into())].into(),
                unit: Unit::None,
                kind: Kind::Gauge,
                points: Vec::new(),
                bands: Vec::new(),
                forecast: None,
            }));
        }
        tab.sort(&mut series);
        series.iter().map(|series| tab.title(series)).collect()
    }

    #[test]
    fn charts_are_named_and_ordered_by_device() {
        let [_, cpus, disks, ..] = &TABS;
        assert_eq!(titles(cpus, &["10", "2"]), ["CPU 2 busy", "CPU 10 busy"]);
        assert_eq!(
            titles(disks, &["sda", "sdb"]),
            ["sda read", "sda written", "sdb read", "sdb written"]
        );
    }

    #[test]
    fn panning_ignores_old_answers_and_returns_to_the_present() {
        let mut charts = Charts::new("n1".into(), 3);
        let history = Ok(Chart {
            to: Timestamp::from_seconds(9000.0),
            ..Default::default()
        });
        let answer = ChartData {
            request: charts.request.clone(),
            history,
            events: Vec::new(),
        };
        charts.update(answer.clone());

        assert!(charts.handle_key(KeyCode::Left, 0));
        assert_eq!(charts.request.to, Some(Timestamp::from_seconds(7200.0)));
        charts.update(answer);
        assert_eq!(charts.data, None);

        assert!(charts.handle_key(KeyCode::Right, 0));
        assert_eq!(charts.request.to, None);
    }
}
