//! Tests of what the daemon provides to features.

use super::{TestCluster, wait_for};
use crate::{Config, Daemon, Features};
use peermon_api::Route;
use peermon_model::Extension;
use peermon_options::OptionSpec;
use peermon_runtime::{Context, Feature};
use std::time::Duration;

const FEATURES: Features = Features(&[Feature {
    name: "example",
    options: &[&[OptionSpec::tables::<u32>("example", "")]],
    start: |cx| cx.on_shutdown(save(cx.clone())),
}]);

async fn save(cx: Context) {
    tokio::time::sleep(Duration::from_millis(100)).await;
    cx.count("example.saved", 1);
}

#[test]
fn feature_follows_reloads_and_finishes_before_the_daemon_stops() {
    let cluster = TestCluster::new();
    let file = cluster.0.path().join("peermon.toml");
    let write = |text| std::fs::write(&file, text).expect("write file");
    write("example = 1");
    let mut flags = cluster.flags("a", &file);
    flags.features = FEATURES;
    let daemon = Daemon::start(Config::load(&flags).expect("valid input")).expect("start daemon");
    let cx = daemon.context();

    write("example = 'two'");
    daemon.reload().expect_err("an invalid value");
    assert_eq!(cx.config::<u32>("example"), 1);
    assert!(cx.problems()["configuration"].contains("line 1"));

    write("example = 2");
    daemon.reload().expect("a valid value");
    assert_eq!(cx.config::<u32>("example"), 2);
    assert!(!cx.problems().contains_key("configuration"));

    daemon.stop();
    assert_eq!(cx.counters()["example.saved"], 1);
}

#[test]
fn incompatible_member_is_named_until_versions_overlap() {
    let cluster = TestCluster::new();
    let old = cluster.start("old", &[]);
    let new = cluster.start("new", &[&old]);
    let cx = old.context();
    let new_host = new.context().host;

    new_host.advertise(Extension::VERSIONS, Some(vec![8, 9]));
    let problem = wait_for("the problem", || cx.problems().remove("versions"));
    assert!(
        problem.starts_with("new supports protocol versions 8 to 9"),
        "{problem}"
    );
    let reply =
        old.runtime().block_on(
            cx.host
                .send(new_host.id(), None, &Route::peer("locate"), vec![]),
        );
    assert_eq!(reply.err().map(|error| error.to_string()), Some(problem));

    new_host.advertise(Extension::VERSIONS, Some(vec![1, 9]));
    wait_for("recovery", || {
        (!cx.problems().contains_key("versions")).then_some(())
    });
}
