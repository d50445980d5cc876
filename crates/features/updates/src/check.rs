//! The periodic check for a newer release.

use crate::api::{ApplyUpdate, RolloutState};
use crate::config::Config;
use crate::rollout::Rollout;
use crate::{Updater, apply, download, launch};
use peermon_api::Caller;
use std::sync::Arc;
use std::time::Duration;
use url::Url;

/// The longest wait before the first check, in which the node finds its peers.
const FIRST_CHECK_DELAY: Duration = Duration::from_mins(1);
/// The wait after a failed check, which doubles. The problem is shown until a check succeeds.
const RETRY_DELAY_MIN: Duration = Duration::from_mins(1);

/// Checks `update.url` for a newer release, if it is set.
pub(crate) async fn run(updater: Arc<Updater>) {
    let mut reloads = updater.cx.host.config();
    let mut delay_max = FIRST_CHECK_DELAY;
    let mut retry_delay = RETRY_DELAY_MIN;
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
                let result = Box::pin(check(&updater, &config, url)).await;
                (delay_max, retry_delay) = match result {
                    Ok(()) => (Duration::MAX, RETRY_DELAY_MIN),
                    Err(_) => (retry_delay, retry_delay.saturating_mul(2)),
                };
                updater.cx.set_problem("update check", result.err());
            }
        }
    }
}

async fn check(updater: &Updater, config: &Config, url: &Url) -> Result<(), String> {
    let release = download::signature(url).await?;
    if release.version <= updater.version {
        *updater.available.lock() = None;
        return Ok(());
    }

    let _receiving = updater.receiving.lock().await;
    download::from_url(updater, url, &release).await?;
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
