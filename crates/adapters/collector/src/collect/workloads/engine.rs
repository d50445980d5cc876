//! Asks Docker and Podman for the names and health of their containers, if the daemon may open
//! their sockets.

use super::recognise::clean_name;
use crate::background::Background;
use crate::limits::{ENGINE_INTERVAL, ENGINE_RESPONSE_BYTES_MAX, LOCAL_SERVICE_TIMEOUT};
use peermon_host::Root;
use peermon_model::Instant;
use rustix::fs::{Access, access};
use serde::Deserialize;
use std::collections::HashMap;
use std::io::{Read, Write};
use std::os::unix::net::UnixStream;
use std::path::{Path, PathBuf};

/// Both engines serve Docker's API.
const SOCKETS: [&str; 2] = ["run/docker.sock", "run/podman/podman.sock"];
const HEADERS_MAX: usize = 32;

/// What an engine says about a container.
pub(super) struct Container {
    pub(super) name: Option<String>,
    pub(super) image: Option<String>,
    pub(super) healthy: Option<bool>,
}

type Containers = HashMap<String, Container>;

pub(super) struct Engines {
    sockets: [PathBuf; 2],
    query: Background<Query>,
    asked_at: Option<Instant>,
    /// By container ID.
    containers: Containers,
}

#[derive(Default)]
struct Query {
    sockets: Vec<PathBuf>,
    result: Option<Containers>,
}

/// An item of `GET /containers/json`.
#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct Listed {
    id: String,
    names: Option<Vec<String>>,
    image: Option<String>,
}

impl Engines {
    pub(super) fn new(root: &Root) -> Self {
        let work = |query: &mut Query, (): &()| {
            let lists = query.sockets.iter().filter_map(|socket| containers(socket));
            query.result = Some(lists.flatten().collect());
        };
        Engines {
            sockets: SOCKETS.map(|path| root.path(path)),
            query: Background::new("peermon-engine", root, Query::default(), work),
            asked_at: None,
            containers: Containers::new(),
        }
    }

    /// Asks again if it is time or `has_new` containers. Returns whether an answer is still to come.
    pub(super) fn refresh(&mut self, now: Instant, has_new: bool) -> bool {
        self.take_result();
        let is_due = has_new
            || self
                .asked_at
                .is_none_or(|at| now.since(at) >= ENGINE_INTERVAL);
        if let Some(query) = self.query.finished().filter(|_| is_due) {
            self.asked_at = Some(now);
            let is_allowed = |socket: &&PathBuf| access(*socket, Access::WRITE_OK).is_ok();
            query.sockets = self.sockets.iter().filter(is_allowed).cloned().collect();
            if query.sockets.is_empty() {
                self.containers.clear();
            } else {
                self.query.start();
                self.take_result();
            }
        }
        self.query.finished().is_none()
    }

    pub(super) fn container(&self, id: &str) -> Option<&Container> {
        self.containers.get(id)
    }

    fn take_result(&mut self) {
        if let Some(containers) = self.query.finished().and_then(|query| query.result.take()) {
            self.containers = containers;
        }
    }
}

/// Returns an engine's running containers, or `None` if it does not answer.
fn containers(socket: &Path) -> Option<Containers> {
    let mut containers = Containers::new();
    for listed in list(socket, "")? {
        // Docker also lists the aliases of links, as `/CONTAINER/ALIAS`.
        let names = listed.names.iter().flatten();
        let mut names = names.map(|name| name.trim_start_matches('/'));
        let container = Container {
            name: names.find(|name| !name.contains('/')).and_then(clean_name),
            image: listed.image.as_deref().and_then(clean_name),
            healthy: None,
        };
        containers.insert(listed.id, container);
    }

    // Only newer versions put the health in the list, but all can filter by it.
    for (state, healthy) in [("healthy", true), ("unhealthy", false)] {
        let filter = format!("?filters=%7B%22health%22%3A%5B%22{state}%22%5D%7D");
        for listed in list(socket, &filter).unwrap_or_default() {
            if let Some(container) = containers.get_mut(&listed.id) {
                container.healthy = Some(healthy);
            }
        }
    }
    Some(containers)
}

fn list(socket: &Path, query: &str) -> Option<Vec<Listed>> {
    let mut stream = UnixStream::connect(socket).ok()?;
    stream.set_read_timeout(Some(LOCAL_SERVICE_TIMEOUT)).ok()?;
    // In HTTP/1.0, the body is not chunked and ends with the connection.
    let request = format!("GET /containers/json{query} HTTP/1.0\r\nHost: localhost\r\n\r\n");
    stream.write_all(request.as_bytes()).ok()?;
    let mut bytes = Vec::new();
    let mut limited = stream.take(ENGINE_RESPONSE_BYTES_MAX);
    limited.read_to_end(&mut bytes).ok()?;

    let mut headers = [httparse::EMPTY_HEADER; HEADERS_MAX];
    let mut response = httparse::Response::new(&mut headers);
    match response.parse(&bytes).ok()? {
        httparse::Status::Complete(length) if response.code == Some(200) => {
            serde_json::from_slice(&bytes[length..]).ok()
        }
        _ => None,
    }
}
