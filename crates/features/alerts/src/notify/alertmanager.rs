//! Version 2 of Alertmanager's API.

use crate::notify::message::Message;
use crate::notify::webhook::{alert_fields, data};
use peermon_outbound::connection::Connection;
use reqwest::RequestBuilder;
use url::Url;

const PATH: &str = "/api/v2/alerts";

pub(crate) fn request(client: &Connection, server: &Url, message: &Message) -> RequestBuilder {
    let prefix = server.path().trim_end_matches('/').trim_end_matches(PATH);
    let mut url = server.clone();
    url.set_path(&format!("{prefix}{PATH}"));

    let alerts = Vec::from_iter(data(message, 0).alerts.iter().map(alert_fields));
    client.post(url).json(&alerts)
}
