use crate::FEATURE;
use crate::api::*;
use crate::validate::USER_INSTANCES_MAX;
use futures_util::StreamExt;
use peermon_api::{Caller, Error, Role, Stream};
use peermon_model::Extension;
use peermon_model::Principal;
use peermon_runtime::Context;
use peermon_runtime::testing::{Cluster, eventually};
use std::time::Duration;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpListener;

fn web(port: u16) -> RegisterService {
    RegisterService {
        name: "web".into(),
        port,
        ttl_seconds: Some(600.0),
        ..RegisterService::default()
    }
}

fn user(name: &str) -> Caller {
    Caller {
        principal: Principal::User(name.into()),
        role: Role::User,
    }
}

async fn listed(cx: &Context) -> String {
    let list = cx.call(&ListServices::default()).await.expect("a list");
    let describe = |i: &ServiceInstance| format!("{} {}", i.node, i.service.health.name());
    let instances: Vec<_> = list.instances.iter().map(describe).collect();
    instances.join(", ")
}

async fn wait_until_listed(cx: &Context, expected: &str) {
    eventually(expected, async || {
        (listed(cx).await == expected).then_some(())
    })
    .await;
}

async fn next(events: &mut Stream<ServiceEvent>) -> String {
    let event = tokio::time::timeout(Duration::from_mins(1), events.next()).await;
    let event = event.expect("in time").expect("open").expect("an event");
    let reason = event.reason.unwrap_or_default();
    format!("{:?} {} {reason}", event.event, event.instance.node)
}

#[tokio::test]
async fn watchers_see_changes_expiry_and_node_failure() -> Result<(), Error> {
    let cluster = Cluster::new(3, &[FEATURE]);
    cluster.node(1).call(&web(80)).await?;
    assert_eq!(listed(&cluster.node(1)).await, "n1 healthy");
    let mut events = cluster.node(0).subscribe(&WatchServices::default()).await?;
    assert_eq!(next(&mut events).await, "Added n1 ");

    let mut request = web(80);
    cluster.node(2).call(&request).await?;
    assert_eq!(next(&mut events).await, "Added n2 ");
    request.problem = Some("the disk is full".into());
    cluster.node(2).call(&request).await?;
    assert_eq!(next(&mut events).await, "Changed n2 ");
    request.ttl_seconds = Some(1.0);
    cluster.node(2).call(&request).await?;
    assert_eq!(next(&mut events).await, "Removed n2 its lease ended");

    cluster.crash(1);
    let expected = "Removed n1 the node's state is down";
    assert_eq!(next(&mut events).await, expected);
    let list = cluster.node(0).call(&ListServices::default()).await?;
    let expected = ["cannot list the services on n1: the node is down"];
    assert_eq!(list.warnings, expected);
    Ok(())
}

#[tokio::test]
async fn renewals_do_not_change_the_record() -> Result<(), Error> {
    let cluster = Cluster::new(2, &[FEATURE]);
    let cx = cluster.node(0);
    let sequence = || cx.host.table().nodes[0].record.sequence;
    cx.call(&web(80)).await?;
    wait_until_listed(&cluster.node(1), "n0 healthy").await;

    let before = sequence();
    for _ in 0..4 {
        cx.call(&web(80)).await?;
        tokio::time::sleep(Duration::from_millis(200)).await;
    }
    assert_eq!(sequence(), before);
    Ok(())
}

#[tokio::test]
async fn leases_survive_a_clean_restart() -> Result<(), Error> {
    let cluster = Cluster::new(2, &[FEATURE]);
    cluster.node(1).call(&web(80)).await?;
    cluster.stop(1).await;
    cluster.restart(1);
    wait_until_listed(&cluster.node(0), "n1 healthy").await;
    Ok(())
}

#[tokio::test]
async fn drained_nodes_and_failing_instances_come_last() -> Result<(), Error> {
    let cluster = Cluster::new(3, &[FEATURE]);
    for index in 0..3 {
        let mut request = web(80);
        request.problem = (index == 0).then(|| "broken".into());
        cluster.node(index).call(&request).await?;
    }
    let host = cluster.node(1).host;
    host.advertise(Extension::DRAINED, Some(b"repair".to_vec()));
    wait_until_listed(&cluster.node(0), "n2 healthy, n1 healthy, n0 failing").await;
    Ok(())
}

#[tokio::test]
async fn users_have_a_quota_and_own_their_instances() -> Result<(), Error> {
    let cluster = Cluster::new(1, &[FEATURE]);
    let cx = cluster.node(0);
    for port in 1..=USER_INSTANCES_MAX as u16 {
        cx.call_as(user("ada"), &web(port)).await?;
    }
    let result = cx.call_as(user("ada"), &web(99)).await;
    assert!(matches!(result, Err(Error::TooMany(_))), "{result:?}");
    cx.call_as(user("ada"), &web(1)).await?;
    let other = RegisterService {
        name: "db".into(),
        ..web(99)
    };
    cx.call_as(user("bob"), &other).await?;

    let remove = DeregisterService {
        name: "web".into(),
        port: 1,
    };
    assert!(cx.call_as(user("bob"), &web(1)).await.is_err());
    assert!(cx.call_as(user("bob"), &remove).await.is_err());
    assert_eq!(cx.call(&remove).await?.owner, "ada");
    Ok(())
}

#[tokio::test]
async fn name_belongs_to_its_first_owner_on_every_node() -> Result<(), Error> {
    let cluster = Cluster::new(2, &[FEATURE]);
    cluster.node(0).call_as(user("ada"), &web(80)).await?;
    cluster.stop(0).await;
    cluster.restart(0);
    wait_until_listed(&cluster.node(1), "n0 healthy").await;

    for index in 0..2 {
        let cx = cluster.node(index);
        let error = cx.call_as(user("bob"), &web(81)).await.expect_err("ada's");
        assert!(error.to_string().contains("belongs to ada"), "{error}");
    }
    cluster.node(1).call_as(user("ada"), &web(80)).await?;
    wait_until_listed(&cluster.node(0), "n0 healthy, n1 healthy").await;
    Ok(())
}

#[tokio::test]
async fn name_without_an_instance_stays_with_its_owner_until_it_is_released() -> Result<(), Error> {
    let cluster = Cluster::new(2, &[FEATURE]);
    let name = || "web".to_string();
    let release = ReleaseService { name: name() };
    let remove = DeregisterService {
        name: name(),
        port: 80,
    };
    cluster.node(0).call_as(user("ada"), &web(80)).await?;
    let error = cluster.node(0).call(&release).await.expect_err("in use");
    assert!(error.to_string().contains("remove it first"), "{error}");
    cluster.node(0).call_as(user("ada"), &remove).await?;
    cluster.crash(0);
    cluster.restart(0);

    let other = cluster.node(1);
    eventually("the reservation", async || {
        let error = other.call_as(user("bob"), &release).await.err()?;
        error.to_string().contains("belongs to ada").then_some(())
    })
    .await;
    for index in 0..2 {
        let cx = cluster.node(index);
        let error = cx.call_as(user("bob"), &web(80)).await.expect_err("ada's");
        assert!(error.to_string().contains("belongs to ada"), "{error}");
    }

    assert_eq!(other.call_as(user("ada"), &release).await?.owner, "ada");
    cluster.crash(0);
    cluster.restart(0).call_as(user("bob"), &web(80)).await?;
    cluster.node(0).call_as(user("bob"), &remove).await?;
    assert_eq!(cluster.node(0).call(&release).await?.owner, "bob");
    let again = cluster.node(0).call(&release).await;
    assert!(matches!(again, Err(Error::NotFound(_))), "{again:?}");
    Ok(())
}

#[tokio::test]
async fn lost_node_with_only_reserved_names_causes_no_warning() -> Result<(), Error> {
    let cluster = Cluster::new(2, &[FEATURE]);
    cluster.node(0).call(&web(80)).await?;
    cluster.crash(0);
    let restarted = cluster.restart(0);
    eventually("the version", async || {
        let table = restarted.host.table();
        let version = table.nodes[0].record.extensions.get(&Extension::SERVICES);
        (version?.len() > size_of::<i64>()).then_some(())
    })
    .await;

    cluster.crash(0);
    let list = cluster.node(1).call(&ListServices::default()).await?;
    assert_eq!(list.warnings, [""; 0]);
    Ok(())
}

#[tokio::test]
async fn name_that_was_taken_twice_stays_with_the_first() -> Result<(), Error> {
    let cluster = Cluster::new(3, &[FEATURE]);
    cluster.node(0).call_as(user("zoe"), &web(80)).await?;
    cluster.stop(0).await;
    let later = cluster.node(1);
    later.call_as(user("bob"), &web(80)).await?;
    cluster.restart(0);

    wait_until_listed(&cluster.node(2), "n0 healthy").await;
    eventually("the refusal of a renewal", async || {
        later.call_as(user("bob"), &web(80)).await.err()
    })
    .await;
    Ok(())
}

#[tokio::test]
async fn admins_share_a_name_and_take_it_from_a_user() -> Result<(), Error> {
    let cluster = Cluster::new(3, &[FEATURE]);
    cluster.node(0).call_as(user("ada"), &web(80)).await?;
    let mut events = cluster.node(0).subscribe(&WatchServices::default()).await?;
    assert_eq!(next(&mut events).await, "Added n0 ");

    for (index, name) in [(1, "root"), (2, "deployer")] {
        let admin = Caller {
            role: Role::Admin,
            ..user(name)
        };
        cluster.node(index).call_as(admin, &web(80)).await?;
    }
    wait_until_listed(&cluster.node(0), "n1 healthy, n2 healthy").await;
    while next(&mut events).await != "Removed n0 its name belongs to another owner" {}
    let renewal = cluster.node(0).call_as(user("ada"), &web(80)).await;
    assert!(matches!(renewal, Err(Error::Conflict(_))), "{renewal:?}");
    Ok(())
}

#[tokio::test]
async fn invalid_registrations_are_refused() {
    type Edit = fn(&mut RegisterService);
    let cases: [(Edit, &str); 8] = [
        (|r| r.name = "Web.1".into(), "service name"),
        (|r| r.name = "peermon".into(), "reserved"),
        (|r| r.port = 0, "port"),
        (|r| r.ttl_seconds = Some(1e300), "TTL"),
        (|r| r.check_interval_seconds = Some(0.0), "interval"),
        (|r| r.check = Some("@example.org/".into()), "invalid check"),
        (|r| r.api_url = Some("javascript:alert(1)".into()), "URL"),
        (|r| r.labels = [("a b".into(), "c".into())].into(), "label"),
    ];

    let cluster = Cluster::new(1, &[FEATURE]);
    for (edit, expected) in cases {
        let mut request = web(80);
        edit(&mut request);
        let error = cluster.node(0).call(&request).await.expect_err(expected);
        assert!(error.to_string().contains(expected), "{error}");
    }
    assert_eq!(listed(&cluster.node(0)).await, "");
}

#[tokio::test]
async fn checks_follow_the_state_of_the_server() -> Result<(), Box<dyn std::error::Error>> {
    let listener = TcpListener::bind("127.0.0.1:0").await?;
    let mut request = web(listener.local_addr()?.port());
    request.check_interval_seconds = Some(1.0);
    let server = tokio::spawn(async move {
        while let Ok((mut stream, _)) = listener.accept().await {
            let mut buffer = [0; 1024];
            let length = stream.read(&mut buffer).await.unwrap_or(0);
            let is_ok = buffer[..length].starts_with(b"GET /ok ");
            let response = format!("HTTP/1.0 {} X\r\n\r\n", if is_ok { 200 } else { 503 });
            stream.write_all(response.as_bytes()).await.ok();
        }
    });

    let cluster = Cluster::new(1, &[FEATURE]);
    let cx = cluster.node(0);
    for (check, expected) in [("/ok", "healthy"), ("/bad", "failing"), ("tcp", "healthy")] {
        request.check = Some(check.into());
        assert_eq!(cx.call(&request).await?.health, ServiceHealth::Starting);
        wait_until_listed(&cx, &format!("n0 {expected}")).await;
    }
    server.abort();
    wait_until_listed(&cx, "n0 failing").await;
    Ok(())
}
