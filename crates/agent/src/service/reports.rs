//! Builds this node's reports.

use super::LocalService;
use crate::process::clock;
use crate::threads::message::Message;
use peermon_api::{DeviceStats, Error, Local, ProcessesResponse, ReportKind};
use peermon_model::Series;

impl LocalService {
    /// Returns a report as JSON. May wait for the event loop.
    pub(crate) fn report(&self, kind: ReportKind) -> Result<Vec<u8>, Error> {
        let json = match kind {
            ReportKind::Processes => serde_json::to_vec(&self.processes()?),
            ReportKind::Devices => serde_json::to_vec(&self.devices()?),
            ReportKind::Health => serde_json::to_vec(&self.call(Message::Health)?),
            ReportKind::Status => serde_json::to_vec(&self.status()?),
        };
        Ok(json.expect("API types serialise to JSON"))
    }

    pub(crate) fn processes(&self) -> Result<ProcessesResponse, Error> {
        let latest = self.0.samples.load_full();
        let name = self.0.status.load().name.clone();
        Ok(latest.map_or_else(ProcessesResponse::default, |latest| {
            let age = (clock::now() - latest.1).as_secs_f64();
            ProcessesResponse::new(
                name,
                latest.0.usage.as_deref(),
                latest.0.gpu_usage.as_deref(),
                age,
            )
        }))
    }

    pub(crate) fn devices(&self) -> Result<DeviceStats, Error> {
        let latest = self.0.read_samples();
        let age = latest.map_or(0.0, |latest| (clock::now() - latest.1).as_secs_f64());
        let name = self.0.status.load().name.clone();
        let is_host = |series: &Series| series.is_from_host();
        let points = self.0.bus.latest(is_host);
        Ok(DeviceStats::from_points(name, &points, age))
    }
}
