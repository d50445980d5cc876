//! Downloads a release over HTTP, on request or periodically.

use crate::api::{ApplyUpdate, RolloutState};
use crate::config::Config;
use crate::release::{Release, SIGNATURE_BYTES_MAX};
use crate::rollout::Rollout;
use crate::store::Origin;
use crate::{Updater, apply, launch};
use peermon_api::Caller;
use peermon_outbound::http;
use reqwest::Client;
use std::sync::Arc;
use std::time::Duration;
use url::Url;

const READ_TIMEOUT: Duration = Duration::from_secs(20);
const DOWNLOAD_TIMEOUT: Duration = Duration::from_mins(10);
/// The longest wait before the first check, in which the node finds its peers.
const FIRST_CHECK_DELAY: Duration = Duration::from_mins(1);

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
    let keys = updater.config().keys;
    release.check_key(&keys)?;
    if is_stored(updater, release).await {
        return Ok(());
    }
    apply::make_room(updater, release).await?;

    let failed = |error| format!("cannot download the release: {}", http::Error::from(error));
    let response = client().get(url.clone()).send().await;
    let mut response = (response.and_then(reqwest::Response::error_for_status)).map_err(failed)?;
    let mut offset = 0;
    while let Some(bytes) = response.chunk().await.map_err(failed)? {
        let release = release.clone();
        let store = &updater.store;
        offset = store
            .run(move |store| store.append(&release, Origin::Url, offset, &bytes))
            .await?;
    }

    let (store, release) = (&updater.store, release.clone());
    store
        .run(move |store| store.complete(&release, Origin::Url, &keys))
        .await
}

/// Returns whether this node has a copy of the release that it can verify.
pub(crate) async fn is_stored(updater: &Updater, release: &Release) -> bool {
    let (store, release, keys) = (&updater.store, release.clone(), updater.config().keys);
    let verified = store.run(move |store| release.verify(&store.executable(&release), &keys));
    verified.await.is_ok()
}

/// Checks `update.url` for a newer release, if it is set.
pub(crate) async fn check_periodically(updater: Arc<Updater>) {
    let mut reloads = updater.cx.host.config();
    let mut delay_max = FIRST_CHECK_DELAY;
    loop {
        let config = updater.config();
        let url = config.url.as_ref();
        let url = url.filter(|_| !config.keys.is_empty() && launch::trial().is_none());
        let Some(url) = url else {
            updater.cx.set_problem("update check", None);
            if reloads.changed().await.is_err() {
                return;
            }
            continue;
        };

        tokio::select! {
            Ok(()) = reloads.changed() => delay_max = FIRST_CHECK_DELAY,
            () = tokio::time::sleep(config.check_interval.min(delay_max)) => {
                delay_max = Duration::MAX;
                let result = Box::pin(check(&updater, &config, url)).await;
                updater.cx.set_problem("update check", result.err());
            }
        }
    }
}

async fn check(updater: &Updater, config: &Config, url: &Url) -> Result<(), String> {
    let release = signature(url).await?;
    if release.version <= updater.version {
        *updater.available.lock() = None;
        return Ok(());
    }

    let _receiving = updater.receiving.lock().await;
    from_url(updater, url, &release).await?;
    *updater.available.lock() = Some(release.version.clone());

    // A release that failed or was cancelled is not tried again without an administrator.
    let is_new = Rollout::current(&updater.cx).is_none_or(|rollout| {
        let state = rollout.state(&rollout.participants(&updater.cx.host.table()));
        rollout.release.version < release.version || state == RolloutState::Complete
    });
    if config.automatic && is_new {
        apply::begin(updater, &Caller::DAEMON, release, &ApplyUpdate::default())
            .await
            .map_err(|error| format!("cannot start a rollout: {error}"))?;
    }
    Ok(())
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
