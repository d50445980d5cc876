//! Tests in which n0 is a hostile coordinator, n1 sends, and n2 is another member.

use crate::api::RunPathTest;
use crate::protocol::{Action, Open, Opened, Step, Target};
use futures_util::StreamExt;
use peermon_api::{
    Caller, ChooseAddress, ChosenAddress, Dispatch, Error, Role, Stream, Subscribe, codec,
};
use peermon_model::Principal;
use peermon_runtime::testing::Cluster;
use serde_json::Value;
use std::net::{IpAddr, Ipv4Addr, SocketAddr, TcpListener};
use std::time::Duration;

const LOOPBACK: IpAddr = IpAddr::V4(Ipv4Addr::LOCALHOST);
const TCP: Action = Action::Tcp {
    streams: 1,
    fill_queue: false,
};

struct End {
    node: usize,
    opened: Opened,
    _lease: Stream<Opened>,
}

fn cluster() -> Cluster {
    let cluster = Cluster::new(3, &[crate::FEATURE]);
    for index in 0..3 {
        cluster
            .node(index)
            .router
            .peer_call(&(), |(), _, _: ChooseAddress| async {
                Ok(ChosenAddress {
                    address: LOOPBACK,
                    unanswered: None,
                })
            });
    }
    cluster
}

async fn open(
    cluster: &Cluster,
    node: usize,
    member: Option<usize>,
    other: IpAddr,
) -> Result<End, Error> {
    let open = Open {
        own: LOOPBACK,
        other,
        member: member.map(|index| cluster.node(index).host.id()),
    };
    let id = cluster.node(node).host.id();
    let mut lease = cluster.node(0).peer_subscribe(id, &open).await?;
    Ok(End {
        node,
        opened: lease.next().await.unwrap()?,
        _lease: lease,
    })
}

async fn step(cluster: &Cluster, end: &End, action: Action, to: Target) -> Result<Value, Error> {
    let step = Step {
        session: end.opened.session.clone(),
        action,
        target: to,
        duration: Duration::from_millis(600),
        rate: Some(1e6),
    };
    let id = cluster.node(end.node).host.id();
    cluster.node(0).peer_call(id, &step).await
}

#[track_caller]
fn assert_forbidden<T>(result: Result<T, Error>) {
    let error = result.err();
    assert!(matches!(error, Some(Error::Forbidden(_))), "{error:?}");
}

#[tokio::test]
async fn server_outside_the_cluster_needs_the_consent_of_the_sender() {
    let cluster = cluster();
    assert_forbidden(open(&cluster, 1, None, LOOPBACK).await);
    assert!(open(&cluster, 0, None, LOOPBACK).await.is_ok());

    cluster.configure(1, "path.servers = ['127.0.0.1/32']");
    assert_forbidden(open(&cluster, 1, None, [127, 0, 0, 2].into()).await);
    assert!(open(&cluster, 1, None, LOOPBACK).await.is_ok());
}

#[tokio::test]
async fn other_end_must_be_at_an_address_of_a_member() {
    let cluster = cluster();
    assert_forbidden(open(&cluster, 1, Some(2), [127, 0, 0, 2].into()).await);
    assert_forbidden(open(&cluster, 1, Some(1), LOOPBACK).await);

    // A member cannot claim the sender's loopback address.
    let own = SocketAddr::from(([192, 0, 2, 1], 1));
    cluster.edit_record(1, |record| record.addresses = vec![own]);
    let table = cluster.node(1).host.table();
    for address in ["127.0.0.1", "::ffff:127.0.0.1", "0.0.0.0", "224.0.0.1"] {
        assert!(!crate::permit::can_be_peer(
            &table,
            address.parse().unwrap()
        ));
    }
    assert_forbidden(open(&cluster, 1, Some(2), LOOPBACK).await);
}

#[tokio::test]
async fn no_action_reaches_a_port_that_the_other_end_did_not_open() {
    let cluster = cluster();
    let sender = open(&cluster, 1, Some(2), LOOPBACK).await.unwrap();
    let receiver = open(&cluster, 2, Some(1), LOOPBACK).await.unwrap();
    let victim = TcpListener::bind("127.0.0.1:0").unwrap();
    victim.set_nonblocking(true).unwrap();

    let real = receiver.opened.target;
    let address = victim.local_addr().unwrap();
    let iperf3 = Action::Iperf3 { reverse: false };
    let reach = Action::Reach;
    let latency = Action::Latency;
    for action in [reach, latency, TCP, Action::Udp, Action::Handshake, iperf3] {
        for (tcp, udp) in [(address, real.udp), (real.tcp, address)] {
            for token in [real.token, None] {
                let target = Target { udp, tcp, token };
                assert_forbidden(step(&cluster, &sender, action, target).await);
            }
        }
    }
    assert!(victim.accept().is_err());

    assert_forbidden(step(&cluster, &sender, iperf3, real).await);
    // Probes are sent only to a reflector that has answered.
    assert_forbidden(step(&cluster, &sender, latency, real).await);
    // So is UDP load, which also needs the other end's agreement.
    let overload = Action::Overload { packet_bytes: 1500 };
    assert_forbidden(step(&cluster, &sender, overload, real).await);
    for action in [reach, latency, TCP, overload] {
        step(&cluster, &sender, action, real).await.unwrap();
    }
}

#[tokio::test]
async fn sender_limits_its_load_whoever_coordinates() {
    let cluster = cluster();
    cluster.configure(1, "path.load_per_hour = '1s'");
    let sender = open(&cluster, 1, Some(2), LOOPBACK).await.unwrap();
    let receiver = open(&cluster, 2, Some(1), LOOPBACK).await.unwrap();

    let send = || step(&cluster, &sender, TCP, receiver.opened.target);
    let (first, second) = tokio::join!(send(), send());
    assert!(first.is_ok() != second.is_ok());
    assert!(matches!(first.and(second), Err(Error::Conflict(_))));
    assert!(matches!(send().await, Err(Error::TooMany(_))));
}

#[tokio::test]
async fn each_user_has_an_hourly_limit() {
    let cluster = cluster();
    cluster.configure(0, "path.user_time_per_hour = '10s'");
    let request = RunPathTest {
        a: "n1".into(),
        b: "n2".into(),
        quick: true,
        ..RunPathTest::default()
    };
    let route = RunPathTest::ROUTE;

    for (name, role, is_allowed) in [
        ("ann", Role::User, true),
        ("ann", Role::User, false),
        ("bob", Role::User, true),
        ("ann", Role::Admin, true),
    ] {
        let principal = Principal::User(name.into());
        let request = codec::encode_subscription(&request).unwrap();
        let router = cluster.node(0).router;
        let result = router.dispatch(
            Caller { principal, role },
            route.method,
            route.path,
            request,
        );
        match result.await.err() {
            None => assert!(is_allowed, "{name}"),
            Some(error) => assert!(!is_allowed && matches!(error, Error::TooMany(_)), "{error}"),
        }
    }
}
