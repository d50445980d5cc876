//! Downloads a release over HTTP.

use crate::Updater;
use crate::release::{Release, SIGNATURE_BYTES_MAX};
use crate::rollout::Rollout;
use crate::store::Origin;
use peermon_outbound::http;
use reqwest::Client;
use std::time::Duration;
use url::Url;

const READ_TIMEOUT: Duration = Duration::from_secs(20);
const DOWNLOAD_TIMEOUT: Duration = Duration::from_mins(10);

/// Downloads the signature of the release at `url`.
pub(crate) async fn signature(url: &Url) -> Result<Release, String> {
    let mut url = url.clone();
    url.set_path(&format!("{}.minisig", url.path()));
    let bytes = http::fetch(client().get(url), SIGNATURE_BYTES_MAX)
        .await
        .map_err(|error| match error {
            // The body is usually an HTML page.
            http::Error::Status(status, _) => format!("the server returned {status}"),
            error => error.to_string(),
        })
        .map_err(|error| format!("cannot download the release's .minisig file: {error}"))?;
    String::from_utf8_lossy(&bytes).into_owned().try_into()
}

/// Downloads, verifies and stores a release, unless it is already stored.
pub(crate) async fn from_url(
    updater: &Updater,
    url: &Url,
    release: &Release,
) -> Result<(), String> {
    let keys = updater.config().public_keys();
    release.check_key(&keys)?;
    if is_stored(updater, release).await {
        return Ok(());
    }
    make_room(updater, release).await?;

    let failed = |error| format!("cannot download the release: {}", http::Error::from(error));
    let response = client().get(url.clone()).send().await;
    let mut response = response
        .and_then(reqwest::Response::error_for_status)
        .map_err(failed)?;
    let mut offset = 0;
    while let Some(bytes) = response.chunk().await.map_err(failed)? {
        let release = release.clone();
        let store = &updater.store;
        offset = store
            .run(move |store| store.append(&release, Origin::Url, offset, &bytes))
            .await?;
    }

    let store = &updater.store;
    let release = release.clone();
    store
        .run(move |store| store.complete(&release, Origin::Url, &keys))
        .await
}

/// Returns whether this node has a copy of the release that it can verify.
pub(crate) async fn is_stored(updater: &Updater, release: &Release) -> bool {
    let store = &updater.store;
    let release = release.clone();
    let keys = updater.config().public_keys();
    let verified = store.run(move |store| release.verify(&store.executable(&release), &keys));
    verified.await.is_ok()
}

/// Deletes the stored releases that are not needed, before `incoming` is received.
pub(crate) async fn make_room(updater: &Updater, incoming: &Release) -> Result<(), String> {
    let mut keep = vec![incoming.clone()];
    keep.extend(Rollout::current(&updater.cx).map(|rollout| rollout.release));
    updater.store.run(move |store| store.prune(&keep)).await
}

/// Returns a client that follows redirects, which is safe because releases are signed.
fn client() -> Client {
    Client::builder()
        .tls_backend_preconfigured(http::tls_config())
        .connect_timeout(READ_TIMEOUT)
        .read_timeout(READ_TIMEOUT)
        .timeout(DOWNLOAD_TIMEOUT)
        .build()
        .expect("the client options are valid")
}
