//! The endpoints that read the cluster table, as methods.

use crate::Client;
use peermon_api::{
    BestQuery, BestResponse, ClaimView, Connection, ConnectionExt, Error, EventStream, GetNode,
    GetStatus, ListClaims, ListZones, Next, NodeView, NodesQuery, SeriesQuery, SeriesResponse,
    Service, Status, Subscribe, WatchEvents, ZoneView,
};
use std::time::Duration;

/// Interval at which the event thread checks whether its stream has been dropped.
const EVENT_POLL_INTERVAL: Duration = Duration::from_secs(1);

impl Service for Client {
    fn nodes(&self, query: &NodesQuery) -> Result<Vec<NodeView>, Error> {
        self.call(query)
    }

    fn node(&self, name_or_id: &str) -> Result<NodeView, Error> {
        let node = name_or_id.into();
        self.call(&GetNode { node })
    }

    fn best(&self, query: &BestQuery) -> Result<BestResponse, Error> {
        self.call(query)
    }

    fn zones(&self) -> Result<Vec<ZoneView>, Error> {
        self.call(&ListZones {})
    }

    fn series(&self, query: &SeriesQuery) -> Result<SeriesResponse, Error> {
        self.call(query)
    }

    fn status(&self) -> Result<Status, Error> {
        self.call(&GetStatus {})
    }

    fn claims(&self) -> Result<Vec<ClaimView>, Error> {
        self.call(&ListClaims {})
    }

    fn events(&self) -> Result<EventStream, Error> {
        let mut receive = self.open(&WatchEvents::ROUTE, Vec::new())?;
        let (sink, stream) = EventStream::pair();
        let forward = move || {
            while sink.is_connected() {
                match receive(EVENT_POLL_INTERVAL) {
                    Ok(Next::Item(json)) => {
                        // Skip unknown event types, which a newer daemon may send.
                        if let Ok(event) = serde_json::from_slice(&json) {
                            sink.send(event);
                        }
                    }
                    Ok(Next::Timeout) => {}
                    Ok(Next::Closed) | Err(_) => return,
                }
            }
        };

        let thread = std::thread::Builder::new().name("events".into());
        thread.spawn(forward).map_err(|e| {
            Error::Unavailable(format!(
                "cannot start the event thread: {e}; check the process limit"
            ))
        })?;
        Ok(stream)
    }
}
