//! Version 2 of Alertmanager's API.

use crate::notify::Error;
use crate::notify::post::Server;
use crate::notify::webhook::{alert_fields, data};

const PATH: &str = "/api/v2/alerts";

pub(crate) async fn send(server: &Server<'_>) -> Result<(), Error> {
    let prefix = server
        .url
        .path()
        .trim_end_matches('/')
        .trim_end_matches(PATH);
    let mut url = server.url.clone();
    url.set_path(&format!("{prefix}{PATH}"));

    let alerts = Vec::from_iter(data(server.message, 0).alerts.iter().map(alert_fields));
    server
        .send(server.connection.post(url).json(&alerts), None)
        .await
}
