//! The daemon's implementation of the API.

mod best;
mod claims;
mod nodes;
mod series;
mod status;

use crate::config::TOPIC_BYTES_MAX;
use crate::message::{Message, REPLY_TIMEOUT, Reply, reply_channel};
use crate::shared::{SUBSCRIBERS_MAX, Shared};
use crate::{clock, peers};
use peermon_api::{
    Announcement, BestQuery, BestResponse, ChooseRequest, ClaimRequest, ClaimView, DeviceStats,
    Error, EventStream, HealthResponse, Invitation, JoinRequest, JoinResponse, KeyView, LiveQuery,
    LiveReader, LiveUpdate, Local, NodeView, NodesQuery, NoticeView, ProcessesResponse,
    ReportFuture, ReportKind, SeriesQuery, SeriesResponse, Service, Status, ZoneView,
};
use peermon_model::{MemberState, Notice, Registry, Samples, Snapshot, limits};
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

/// Maximum number of addresses in a join request.
const JOIN_ADDRESSES_MAX: usize = 64;

/// Implements [`Service`] and [`Local`]. Most reads use published snapshots; other calls go through
/// the event loop.
#[derive(Clone, Debug)]
pub(crate) struct LocalService(pub(crate) Arc<Shared>);

impl LocalService {
    fn snapshot(&self) -> Arc<Snapshot> {
        self.0.read_snapshot()
    }

    /// Sends a request to the event loop and blocks for up to [`REPLY_TIMEOUT`].
    fn call<T>(
        &self,
        message: impl FnOnce(Reply<Result<T, Error>>) -> Message,
    ) -> Result<T, Error> {
        let (reply_tx, reply_rx) = reply_channel();
        if self.0.stopped.load(Ordering::Acquire) {
            return Err(Error::Unavailable("the daemon is stopping".into()));
        }
        if !self.0.sender.try_send(message(reply_tx)) {
            self.0.rejected_requests.fetch_add(1, Ordering::Relaxed);
            return Err(Error::TooMany(
                "too many pending requests; try again in a second".into(),
            ));
        }

        reply_rx.recv_timeout(REPLY_TIMEOUT).unwrap_or_else(|_| {
            Err(Error::Unavailable(
                "the daemon is not responding; it may be shutting down".into(),
            ))
        })
    }
}

impl Service for LocalService {
    fn node_report(&self, name_or_id: &str, kind: ReportKind) -> Result<Vec<u8>, Error> {
        self.0
            .features
            .runtime
            .get()
            .ok_or_else(peers::not_running)?
            .block_on(self.node_report_async(name_or_id, kind))
    }

    fn nodes(&self, query: &NodesQuery) -> Result<Vec<NodeView>, Error> {
        nodes::list(&self.snapshot(), query, clock::now())
    }

    fn node(&self, name_or_id: &str) -> Result<NodeView, Error> {
        let snapshot = self.snapshot();
        peermon_api::find_node(&snapshot, name_or_id)
            .map(|entry| NodeView::from_entry(entry, &snapshot, clock::now()))
    }

    fn best(&self, query: &BestQuery) -> Result<BestResponse, Error> {
        best::rank(
            &self.snapshot(),
            query,
            clock::now(),
            crate::state::random(),
        )
    }

    fn health(&self) -> Result<HealthResponse, Error> {
        self.call(Message::Health)
    }

    fn processes(&self) -> Result<ProcessesResponse, Error> {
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

    fn devices(&self) -> Result<DeviceStats, Error> {
        let latest = self.0.read_samples();
        let name = self.0.status.load().name.clone();
        Ok(match latest {
            Some(latest) => {
                DeviceStats::from_samples(name, &latest.0, (clock::now() - latest.1).as_secs_f64())
            }
            None => DeviceStats {
                name,
                ..DeviceStats::default()
            },
        })
    }

    fn zones(&self) -> Result<Vec<ZoneView>, Error> {
        Ok(peermon_api::zones(&self.snapshot(), clock::now()))
    }

    fn series(&self, query: &SeriesQuery) -> Result<SeriesResponse, Error> {
        series::query_range(&self.snapshot(), &self.0.history, query, clock::now())
    }

    fn status(&self) -> Result<Status, Error> {
        Ok(status::build(&self.0, clock::now()))
    }

    fn events(&self) -> Result<EventStream, Error> {
        self.0.fanout.subscribe().ok_or_else(|| {
            Error::TooMany(format!(
                "too many event streams (maximum {SUBSCRIBERS_MAX}); close one first"
            ))
        })
    }

    fn invite(&self) -> Result<Invitation, Error> {
        self.call(Message::Invite)
    }

    fn join(&self, request: &JoinRequest) -> Result<JoinResponse, Error> {
        if request.addresses.len() > JOIN_ADDRESSES_MAX {
            return Err(Error::BadRequest(format!(
                "too many addresses (maximum {JOIN_ADDRESSES_MAX}); one member is enough"
            )));
        }

        let invitation = request
            .token
            .as_ref()
            .map(|t| t.parse::<peermon_trust::Invitation>())
            .transpose();
        let invitation = invitation.map_err(|e| Error::BadRequest(e.to_string()))?;

        // Reject host names, because resolving them could block.
        let address = |text: &String| match text.parse() {
            Ok(crate::config::Seed::Address(a)) => Ok(a),
            _ => Err(Error::BadRequest(format!(
                "{text:?} is not ADDRESS or ADDRESS:PORT; use the `join` configuration option for \
                 host names"
            ))),
        };
        let mut contact: Vec<SocketAddr> = request
            .addresses
            .iter()
            .map(address)
            .collect::<Result<_, _>>()?;
        contact.extend(invitation.iter().flat_map(|i| i.addresses.iter().copied()));
        if contact.is_empty() {
            return Err(Error::BadRequest(
                "specify an address or a token from `peermon invite`".into(),
            ));
        }

        let force = request.force;
        self.call(|reply| Message::Join {
            invitation,
            contact,
            force,
            reply,
        })
    }

    fn keys(&self) -> Result<Vec<KeyView>, Error> {
        let health = self.0.status.load();
        let snapshot = self.snapshot();
        let alive = || {
            snapshot
                .nodes
                .iter()
                .filter(|n| n.state == MemberState::Alive)
        };
        let position = |id: u8| health.keys.iter().position(|k| k.id == id);
        // Nodes advertise their newest key. Keys are installed in order, so they also have the
        // older ones.
        let holds = |newest: u8, id: u8| position(newest) >= position(id);

        let view = |k: &crate::shared::KeyStatus| KeyView {
            id: k.id,
            sending: k.sending,
            held_by: alive().filter(|n| holds(n.record.key_held, k.id)).count(),
            total: alive().count(),
            fingerprint: k.fingerprint.clone(),
        };
        Ok(health.keys.iter().map(view).collect())
    }

    fn rotate_key(&self) -> Result<Vec<KeyView>, Error> {
        self.call(Message::RotateKey)?;
        self.keys()
    }

    fn announce(&self, announcement: &Announcement) -> Result<Vec<NoticeView>, Error> {
        let validate = |field: &str, text: &str, max_bytes: usize| match text.trim() {
            t if t.is_empty() || t.len() > max_bytes || t.chars().any(char::is_control) => {
                Err(Error::BadRequest(format!(
                    "announcement {field} must be 1 to {max_bytes} bytes without control \
                     characters"
                )))
            }
            t => Ok(t.into()),
        };

        let topic: Box<str> = validate("topic", &announcement.topic, TOPIC_BYTES_MAX)?;
        if crate::event_loop::probes::is_reserved_topic(&topic) {
            return Err(Error::BadRequest(format!(
                "topics starting with {:?} are reserved for self-probes; choose another topic",
                Notice::HEALTH
            )));
        }

        let text = validate("text", &announcement.text, limits::NOTICE_TEXT_BYTES_MAX)?;
        if !(0.0..=Announcement::SECONDS_MAX).contains(&announcement.seconds) {
            return Err(Error::BadRequest(format!(
                "announcement duration must be 0 to {} seconds, not {}",
                Announcement::SECONDS_MAX,
                announcement.seconds
            )));
        }

        let lease = Duration::from_secs_f64(announcement.seconds);
        self.call(|reply| Message::Announce {
            notice: Notice {
                topic,
                text,
                since: 0,
            },
            lease,
            reply,
        })
    }

    fn claims(&self) -> Result<Vec<ClaimView>, Error> {
        Ok(peermon_api::claims(&self.snapshot(), clock::now()))
    }

    fn claim(&self, request: &ClaimRequest) -> Result<ClaimView, Error> {
        self.create_or_renew_claim(request)
    }

    fn cancel_claim(&self, number: u16) -> Result<ClaimView, Error> {
        self.remove_claim(number)
    }

    fn choose(&self, request: &ChooseRequest) -> Result<BestResponse, Error> {
        self.choose_and_claim(request)
    }
}

impl Local for LocalService {
    fn node_report_async(&self, name_or_id: &str, kind: ReportKind) -> ReportFuture {
        Box::pin(peers::fetch(self.clone(), name_or_id.to_owned(), kind))
    }

    fn samples(&self) -> Option<(Arc<Samples>, Duration)> {
        let latest = self.0.read_samples()?;
        Some((Arc::clone(&latest.0), clock::now() - latest.1))
    }

    fn registry(&self) -> &Registry {
        &self.0.registry
    }

    fn live(&self, reader: &mut LiveReader, query: &LiveQuery) -> Result<LiveUpdate, Error> {
        nodes::live(&self.snapshot(), reader, query, clock::now())
    }

    fn ready(&self) -> Result<(), String> {
        if self.0.stopped.load(Ordering::Acquire) {
            return Err("the daemon is stopping".into());
        }
        match self.0.samples.load().as_ref() {
            None => Err("no samples collected yet".into()),
            Some(_) => Ok(()),
        }
    }
}
