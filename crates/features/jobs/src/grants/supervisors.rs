//! Serves the supervisors of this node's jobs; see [`peermon_supervisor::daemon`].

use super::Grants;
use crate::journal::Survive;
use parking_lot::Mutex;
use peermon_model::Extension;
use peermon_runtime::Context;
use peermon_supervisor::daemon::{self, Challenge, MESSAGE_BYTES_MAX, Proof, Report, Verdict};
use peermon_supervisor::frame;
use serde::Serialize;
use serde::de::DeserializeOwned;
use std::collections::BTreeMap;
use std::io;
use std::os::unix::ffi::OsStringExt;
use std::sync::Arc;
use std::time::Duration;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{UnixListener, UnixStream};
use tokio::time::{sleep, timeout};

/// The pause after a failure to listen or to accept.
const RETRY_PAUSE: Duration = Duration::from_secs(1);
/// The time that a connection has to name its job.
const GREETING_TIMEOUT: Duration = Duration::from_secs(10);
/// The connections of one user that have not done so. A supervisor that is refused tries again.
const STRANGERS_PER_USER_MAX: usize = 64;
/// The size of the executable's path in the node's record.
const PATH_BYTES_MAX: usize = 160;

/// Listens for supervisors, and advertises that this node has them.
pub(super) async fn listen(grants: Grants) {
    let cx = &grants.cx;
    let listener = loop {
        match bind(cx) {
            Ok(listener) => break listener,
            Err(error) => {
                let problem = format!("cannot listen for the supervisors of jobs: {error}");
                cx.set_problem("jobs", Some(problem));
                sleep(RETRY_PAUSE).await;
            }
        }
    };
    cx.set_problem("jobs", None);
    cx.host.advertise(Extension::SUPERVISOR, Some(executable()));

    let strangers = Arc::new(Mutex::new(BTreeMap::<u32, Arc<()>>::new()));
    loop {
        let accepted = listener.accept().await;
        let Ok((stream, uid)) = accepted.and_then(|(s, _)| s.peer_cred().map(|c| (s, c.uid())))
        else {
            sleep(RETRY_PAUSE).await;
            continue;
        };
        let mut strangers = strangers.lock();
        strangers.retain(|_, places| Arc::strong_count(places) > 1);
        let place = strangers.entry(uid).or_default().clone();
        if Arc::strong_count(&place) <= STRANGERS_PER_USER_MAX {
            let grants = grants.clone();
            cx.spawn(async move { drop(serve(&grants, stream, uid, place).await) });
        }
    }
}

fn bind(cx: &Context) -> io::Result<UnixListener> {
    let listener = std::os::unix::net::UnixListener::bind_addr(&daemon::address(cx.host.id())?)?;
    listener.set_nonblocking(true)?;
    UnixListener::from_std(listener)
}

/// Returns the path of this program. A client that cannot use it there brings its own copy.
fn executable() -> Vec<u8> {
    let path = std::env::current_exe().map(|path| path.into_os_string().into_vec());
    let path = path.ok().filter(|path| path.len() <= PATH_BYTES_MAX);
    path.unwrap_or_default()
}

async fn serve(grants: &Grants, stream: UnixStream, uid: u32, place: Arc<()>) -> io::Result<()> {
    let mut peer = Peer {
        stream,
        received: Vec::new(),
    };
    let greeting = async {
        let challenge: Challenge = peer.read().await?;
        let proof = Proof(grants.cx.host.sign(&challenge.message()).into());
        peer.write(&proof).await?;
        peer.read::<Report>().await
    };
    let mut report = timeout(GREETING_TIMEOUT, greeting).await??;
    let mut cancellations = grants.cancellations.subscribe();
    let mut place = Some(place);
    let mut connection = None;

    loop {
        let (key, verdict) =
            grants.change(|table, at| (table.find(&report), table.handle_report(at, &report, uid)));
        let Some(key) = key.filter(|_| verdict != Verdict::Unknown) else {
            return peer.write(&Verdict::Unknown).await;
        };
        // Without an answer, the supervisor connects again.
        if verdict == Verdict::Saved {
            let saved = grants.journal.save(Survive::PowerFailure).await;
            saved.map_err(io::Error::other)?;
            return peer.write(&verdict).await;
        }
        if report.group.is_none() {
            grants.save_grant(&key).await.map_err(io::Error::other)?;
        }
        drop(place.take());
        connection.get_or_insert_with(|| Connection::open(grants, key.clone()));
        peer.write(&verdict).await?;

        report = loop {
            tokio::select! {
                report = peer.read() => break report?,
                Ok(()) = cancellations.changed() => {}
            }
            let verdict = grants.table.lock().ending_verdict(&key);
            if let Some(verdict) = verdict {
                peer.write(&verdict).await?;
            }
        };
    }
}

/// Tells the table for how long a supervisor is connected.
struct Connection<'a> {
    grants: &'a Grants,
    key: String,
}

impl<'a> Connection<'a> {
    fn open(grants: &'a Grants, key: String) -> Self {
        let now = grants.cx.host.now();
        grants.table.lock().handle_connection(now, &key, true);
        Connection { grants, key }
    }
}

impl Drop for Connection<'_> {
    fn drop(&mut self) {
        let now = self.grants.cx.host.now();
        self.grants
            .table
            .lock()
            .handle_connection(now, &self.key, false);
    }
}

struct Peer {
    stream: UnixStream,
    received: Vec<u8>,
}

impl Peer {
    /// Reads the next message that this version knows. Cancelling it loses nothing.
    async fn read<T: DeserializeOwned>(&mut self) -> io::Result<T> {
        loop {
            if let Some((header, rest)) = self.received.split_first_chunk() {
                let length = u32::from_be_bytes(*header) as usize;
                if length > MESSAGE_BYTES_MAX {
                    return Err(io::ErrorKind::InvalidData.into());
                }
                if let Some(body) = rest.get(..length) {
                    let message = frame::decode(body);
                    self.received.drain(..frame::HEADER_BYTES + length);
                    match message {
                        Some(message) => return Ok(message),
                        None => continue,
                    }
                }
            }
            if self.stream.read_buf(&mut self.received).await? == 0 {
                return Err(io::ErrorKind::UnexpectedEof.into());
            }
        }
    }

    async fn write(&mut self, message: &impl Serialize) -> io::Result<()> {
        self.stream.write_all(&frame::encode(message)).await
    }
}
