//! Requests to a heartbeat monitor.

use crate::notify::Error;
use crate::notify::post::Server;
use crate::notify::reply::{Complaint, Reply};

pub(crate) async fn send(server: &Server<'_>) -> Result<(), Error> {
    let url = server.url.clone();
    let request = server.connection.request(reqwest::Method::GET, url);
    server.send(request, Some(complaint)).await
}

/// Healthchecks answers with status 200 to a request that it ignores. Uptime Kuma has a field `ok`.
fn complaint(reply: &Reply) -> Option<Complaint> {
    match reply.text.as_str() {
        "OK (not found)" => Some(Complaint::new("not found", None)),
        "OK (rate limited)" => Some(Complaint::new("rate limited", None)),
        _ => (reply.json["ok"] == false).then(Complaint::default),
    }
}
