//! Confines a panic to the part of the daemon in which it occurs.
//!
//! The daemon's panic hook logs and counts every panic. The code that catches one discards the
//! state that it may have left inconsistent, and tries again.

use futures_util::FutureExt;
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::time::Duration;
use tokio::time::Instant;

/// How long `peermon status` shows a panic. After that, the restart delay starts again.
pub const NOTICE: Duration = Duration::from_hours(1);
/// The longest restart delay, which bounds the gap in alerts and history after the last panic.
const DELAY_MAX: Duration = Duration::from_secs(30);

/// The parts that [`checkpoint`] is still to panic in.
static INJECTED: Mutex<Vec<String>> = Mutex::new(Vec::new());

/// The error for work that panicked. The message is only in the log, because it can quote input.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Panicked;

impl std::fmt::Display for Panicked {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("panicked; please report this bug and include the daemon's log")
    }
}

impl std::error::Error for Panicked {}

/// Runs `work`.
///
/// # Errors
///
/// Fails if it panics.
pub fn catch<T>(work: impl FnOnce() -> T) -> Result<T, Panicked> {
    catch_unwind(AssertUnwindSafe(work)).map_err(|_| Panicked)
}

/// Like [`catch`], for a future.
pub fn catch_async<T>(work: impl Future<Output = T>) -> impl Future<Output = Result<T, Panicked>> {
    let caught = AssertUnwindSafe(work).catch_unwind();
    caught.map(|result| result.map_err(|_| Panicked))
}

/// Makes each of `parts`, such as `source:web`, panic once at its [`checkpoint`]. This is for
/// testing a release build, and applies to the whole process.
pub fn inject(parts: &[String]) {
    INJECTED.lock().extend_from_slice(parts);
}

/// Marks a place at which a panic can be injected.
///
/// # Panics
///
/// Panics if [`inject`] was given `KIND:NAME`.
#[track_caller]
pub fn checkpoint(kind: &str, name: &str) {
    let mut parts = INJECTED.lock();
    let is_here = |part: &String| part.split_once(':') == Some((kind, name));
    if let Some(index) = parts.iter().position(is_here) {
        parts.remove(index);
        drop(parts);
        panic!("injected into {kind} {name}");
    }
}

/// The parts that have panicked within [`NOTICE`].
#[derive(Debug, Default)]
pub(crate) struct Restarts(BTreeMap<String, Restart>);

#[derive(Debug)]
struct Restart {
    count: u32,
    latest: Instant,
}

impl Restarts {
    /// Records a panic, and returns the delay before the restart.
    pub(crate) fn record(&mut self, part: &str) -> Duration {
        self.0
            .retain(|_, restart| restart.latest.elapsed() < NOTICE);
        let earlier = self.0.get(part).map_or(0, |restart| restart.count);
        let restart = Restart {
            count: earlier.saturating_add(1),
            latest: Instant::now(),
        };
        self.0.insert(part.into(), restart);
        Duration::from_secs(2_u64.saturating_pow(earlier)).min(DELAY_MAX)
    }

    /// Describes the restarts, by component.
    pub(crate) fn problems(&self) -> impl Iterator<Item = (String, String)> {
        let recent = self
            .0
            .iter()
            .filter(|(_, restart)| restart.latest.elapsed() < NOTICE);
        recent.map(|(part, Restart { count, .. })| {
            let problem = format!("{Panicked} (restarts: {count})");
            (format!("restarted {part}"), problem)
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::Cluster;
    use futures_util::{StreamExt, stream};
    use peermon_api::{Call, Error, Route, Subscribe};
    use serde::{Deserialize, Serialize};
    use std::sync::Arc;

    #[tokio::test(start_paused = true)]
    async fn task_is_restarted_with_backoff_and_reported() {
        let cluster = Cluster::new(1, &[]);
        let cx = cluster.node(0);
        let starts = Arc::new(Mutex::new(Vec::new()));
        let began = Instant::now();
        let task = cx.supervise("test", &starts, move |starts| async move {
            starts.lock().push(began.elapsed().as_secs());
            assert!(starts.lock().len() > 7, "a deliberate panic");
        });
        task.await.expect("the task ends normally");

        assert_eq!(*starts.lock(), [0, 1, 3, 7, 15, 31, 61, 91]);
        assert!(cx.problems()["restarted test"].contains("restarts: 7"));
        tokio::time::sleep(NOTICE).await;
        assert!(cx.problems().is_empty());
    }

    #[derive(Serialize, Deserialize)]
    struct Once {}

    impl Call for Once {
        type Response = ();
        const ROUTE: Route = Route::peer("test/once");
    }

    #[derive(Serialize, Deserialize)]
    struct Many {}

    impl Subscribe for Many {
        type Item = u8;
        const ROUTE: Route = Route::peer("test/many");
    }

    #[tokio::test]
    async fn panic_in_a_handler_or_its_stream_is_an_error() -> Result<(), Error> {
        let cluster = Cluster::new(1, &[]);
        let cx = cluster.node(0);
        let once = |(), _, _: Once| async { panic!("a deliberate panic") };
        cx.router.peer_call(&(), once);
        cx.router.peer_subscribe(&(), |(), _, _: Many| async {
            let items = stream::iter([1_u8, 0, 1]).map(|divisor| Ok(1 / divisor));
            Ok(items.boxed())
        });

        let error = cx.peer_call(cx.host.id(), &Once {}).await;
        assert!(error.is_err_and(|error| error.to_string().contains("test/once request panicked")));
        let items = cx.peer_subscribe(cx.host.id(), &Many {}).await?;
        let items: Vec<_> = items.collect().await;
        assert!(matches!(items[..], [Ok(1), Err(Error::Unavailable(_))]));
        Ok(())
    }
}
