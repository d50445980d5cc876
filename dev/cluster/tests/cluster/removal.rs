//! What remains of the history of a node that is removed.

use crate::harness::{ADMIN, OWNER, STANDBY, Sim, pass, run};
use peermon_admin::api::Forget;
use peermon_api::query::Evaluate;
use peermon_api::{Caller, Error, Role};
use peermon_history::api::UsageReportQuery;
use peermon_model::{Principal, Timestamp};

#[test]
#[ignore = "system: slow simulation"]
fn partial_copy_does_not_pass_once_the_other_holder_is_removed() {
    check_partial_copy(false);
}

#[test]
#[ignore = "system: slow simulation"]
fn partial_copy_does_not_pass_once_the_other_holder_is_revoked() {
    check_partial_copy(true);
}

fn check_partial_copy(is_revoked: bool) {
    run(3, async move |sim| {
        pass(40).await;
        sim.stop(ADMIN).await;
        pass(90).await;
        sim.crash(OWNER);
        sim.crash(STANDBY);
        sim.restart(ADMIN).await;
        pass(60).await;

        match is_revoked {
            true => sim.revoke(STANDBY).await,
            false => remove(&sim, STANDBY, true).await.expect("it is removed"),
        }
        pass(5).await;
        let result = remove(&sim, OWNER, false).await;
        assert!(matches!(result, Err(Error::Conflict(_))), "{result:?}");
    });
}

#[test]
#[ignore = "system: slow simulation"]
fn outage_of_a_removed_node_lasts_until_its_removal() {
    run(3, async |sim| {
        sim.set_option("labels.rack", "r1").await;
        pass(40).await;
        let before = now(&sim).await;
        pass(20).await;
        sim.crash(OWNER);
        pass(30).await;
        let early = now(&sim).await;
        // Beyond the lookback, a query finds no stored sample of the node.
        pass(330).await;
        let late = now(&sim).await;
        pass(5).await;

        let name = sim.name(OWNER);
        let queries = [
            (format!("up{{instance={name:?}, rack='r1'}}"), before),
            (format!("up{{instance={name:?}, rack='r1'}}"), early),
            (format!("up{{instance={name:?}}}"), late),
            ("count(up == 0)".into(), late),
            (format!("count(cpu.busy{{instance={name:?}}})"), early),
            ("round(min(avg_over_time(up[400s])), 0.1)".into(), late),
        ];
        let expected: [&[f64]; _] = [&[1.0], &[0.0], &[0.0], &[1.0], &[], &[0.1]];
        let check = async |when| {
            for ((query, time), expected) in queries.iter().zip(expected) {
                assert_eq!(values(&sim, query, *time).await, expected, "{query} {when}");
            }
        };
        check("before the removal").await;
        remove(&sim, OWNER, false).await.expect("its copy is whole");
        check("after the removal").await;
        assert_eq!(values(&sim, "up", now(&sim).await).await, [1.0; 2]);

        // A revoked node keeps its labels too.
        pass(20).await;
        sim.revoke(STANDBY).await;
        pass(15).await;
        assert_eq!(values(&sim, "count(up{rack='r1'})", before).await, [3.0]);
        assert_eq!(values(&sim, "count(up)", now(&sim).await).await, [1.0]);
        let lowest = values(&sim, "min(min_over_time(up[30s]))", now(&sim).await).await;
        assert_eq!(lowest, [1.0], "the revoked node was never down");

        // Of its 430 s as a member, the first node ran for about 65.
        pass(300).await;
        assert_eq!(availabilities(&sim, 3600).await, [2, 10, 10]);
        assert_eq!(availabilities(&sim, 120).await, [10]);
    });
}

#[test]
#[ignore = "system: slow simulation"]
fn outage_of_a_few_seconds_outlasts_the_removal() {
    run(3, async |sim| {
        pass(60).await;
        sim.crash(OWNER);
        pass(11).await;
        let during = now(&sim).await;
        pass(1).await;
        remove(&sim, OWNER, false).await.expect("its copy is whole");
        assert_eq!(values(&sim, "count(up == 0)", during).await, [1.0]);
    });
}

/// Returns the availability of each node over the last `seconds`, in tenths rounded up, in ascending order.
async fn availabilities(sim: &Sim, seconds: u64) -> Vec<i64> {
    let request = UsageReportQuery {
        from: Some(now(sim).await - std::time::Duration::from_secs(seconds)),
        ..UsageReportQuery::default()
    };
    let shares = sim.call(ADMIN, request).await.nodes.into_iter();
    let shares = shares.map(|node| node.availability.expect("it is known"));
    let mut tenths = Vec::from_iter(shares.map(|share| (share * 10.0).ceil() as i64));
    tenths.sort_unstable();
    tenths
}

async fn remove(sim: &Sim, host: usize, without_history: bool) -> Result<(), Error> {
    let request = Forget {
        node: sim.name(host),
        without_history,
    };
    let result = sim.client(ADMIN).call(request).await;
    pass(1).await;
    result.expect("it is running").map(drop)
}

async fn now(sim: &Sim) -> Timestamp {
    let now = sim
        .client(ADMIN)
        .run(|_| async { peermon_runtime::now() })
        .await;
    now.expect("it is running")
}

async fn values(sim: &Sim, query: &str, time: Timestamp) -> Vec<f64> {
    let request = Evaluate {
        query: query.into(),
        to: Some(time),
        ..Evaluate::default()
    };
    // Only a client's query ends a series at an outage.
    let user = Caller {
        principal: Principal::ANONYMOUS,
        role: Role::Viewer,
    };
    let client = sim.client(ADMIN);
    let answer = client.run(|cx| async move { cx.call_as(user, &request).await });
    let answer = answer.await.expect("it is running");
    let series = answer.expect("the query succeeds").series;
    series.iter().map(|one| one.points[0].1).collect()
}
