//! A scripted peer that offers a daemon entries which no honest node would send.

use super::fixture::{start, start_invited};
use anyhow::{Context, Result, ensure};
use futures_util::{FutureExt, StreamExt, future, stream};
use peermon_api::{Caller, Dispatch, EndpointInfo, Error, Method, Reply, codec};
use peermon_model::NodeId;
use peermon_runtime::now;
use peermon_settings::{Body, Revocation, SignedEntry, Statement, Token, admission_request};
use peermon_testbed::{Daemon, TestDir, eventually};
use peermon_transport::{Access, Directory, Target, Transport};
use peermon_trust::NodeKey;
use std::net::{IpAddr, UdpSocket};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

/// Answers every request for settings in the same way.
struct Script {
    key: NodeKey,
    response: Result<Vec<SignedEntry>, Error>,
    requests: AtomicUsize,
}

impl Dispatch for Script {
    fn endpoints(&self) -> Vec<EndpointInfo> {
        Vec::new()
    }

    fn dispatch(&self, _: Caller, _: Method, _: &str, _: Vec<u8>) -> Reply {
        self.requests.fetch_add(1, Ordering::Relaxed);
        let encode = |entries| codec::to_binary(&(entries, Duration::ZERO));
        let response = self.response.clone().and_then(encode);
        future::ok(stream::iter([response]).boxed()).boxed()
    }
}

impl Directory for Script {
    fn key(&self) -> NodeKey {
        self.key.clone()
    }

    fn allows(&self, _: IpAddr) -> bool {
        true
    }

    fn proof(&self) -> String {
        String::new()
    }

    fn access(&self, _: NodeId, _: &str) -> Access {
        Access::Member
    }

    fn target(&self, _: NodeId) -> Result<Target, Error> {
        Err(Error::Unavailable("the script dials no one".into()))
    }

    fn relays(&self, _: NodeId) -> Vec<NodeId> {
        Vec::new()
    }

    fn request_dial_back(&self, _: NodeId) -> bool {
        false
    }

    fn count(&self, _: &'static str) {}
}

/// Sends undecryptable datagrams until the daemon has asked the sender for settings twice, so that
/// it has handled the first response.
fn offer(daemon: &Daemon, key: &NodeKey, response: Result<Vec<SignedEntry>, Error>) -> Result<()> {
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()?;
    let _entered = runtime.enter();
    let target = daemon.spec().listen;
    let listener = peermon_transport::bind((target.ip(), 0).into())?;
    let socket = UdpSocket::bind(listener.local_addr()?)?;

    let script = Arc::new(Script {
        key: key.clone(),
        response,
        requests: AtomicUsize::new(0),
    });
    runtime.spawn(Transport::new(script.clone(), script.clone()).serve(listener));
    eventually("the daemon's requests", || {
        // The second byte names the key, so one of two is certain to be unknown to the cluster.
        for version in 0..16 {
            for key_id in [0, 1] {
                let mut datagram = [key_id; 100];
                datagram[0] = version << 4;
                socket.send_to(&datagram, target)?;
            }
        }
        runtime.block_on(tokio::time::sleep(Duration::from_millis(200)));
        ensure!(script.requests.load(Ordering::Relaxed) >= 2, "no request");
        Ok(())
    })
}

fn sign(cluster: NodeId, key: &NodeKey, statement: Statement) -> SignedEntry {
    let body = Body::new(
        "intruder".into(),
        now() - Duration::from_mins(10),
        statement,
    );
    SignedEntry::new(cluster, key, &body)
}

/// Returns a backdated admission of `node`.
fn admission(token: &Token, node: &NodeKey, admitter: &NodeKey) -> SignedEntry {
    let cluster = token.cluster;
    let request = admission_request(cluster, &token.key(), node.id(), "intruder", admitter.id());
    sign(cluster, admitter, Statement::Admit(request))
}

fn revocation(cluster: NodeId, key: &NodeKey, node: NodeId) -> SignedEntry {
    let revocation = Revocation {
        nodes: [(node, "victim".into())].into(),
        ..Revocation::default()
    };
    sign(cluster, key, Statement::Revoke(revocation))
}

fn node_key(daemon: &Daemon) -> Result<NodeKey> {
    let text = std::fs::read_to_string(daemon.state_dir().join("node.key"))?;
    let seed = text.lines().find_map(|line| line.parse::<NodeId>().ok());
    Ok(NodeKey::from_seed(&seed.context("no seed")?.0))
}

#[test]
fn spent_invitations_admit_no_one_even_with_a_members_help() -> Result<()> {
    let dir = TestDir::new()?;
    let first = start(&dir, "first")?;
    let mut spent = vec![first.run("invite")?, first.run("invite --admin")?];
    let member = start_invited(&dir, "member", &spent[0])?;
    let mut deputy = start_invited(&dir, "deputy", &spent[1])?;
    first.sees("deputy first member")?;
    // The first node is then the only one that closes invitations.
    deputy.stop()?;
    first.sees("first member")?;
    first.run("nodes remove deputy")?;
    spent.push(first.run("invite --ttl 1s")?);
    spent.push(first.run("invite --ttl 1s --admin")?);
    let open: Token = first.run("invite")?.parse()?;
    first.shows("status --json", r#""settings.invitations.closed": 4"#)?;

    let outsider = NodeKey::from_seed(&[9; 32]);
    let member_key = node_key(&member)?;
    let mut entries = Vec::new();
    for token in &spent {
        let token: Token = token.parse()?;
        for admitter in [&token.key(), &outsider, &member_key] {
            entries.push(admission(&token, &outsider, admitter));
        }
    }
    offer(&first, &member_key, Ok(entries))?;
    first.omits("nodes --members", "intruder")?;

    // Even a valid admission counts only when it comes from a member.
    let valid = vec![admission(&open, &outsider, &member_key)];
    offer(&first, &outsider, Ok(valid.clone()))?;
    first.omits("nodes --members", "intruder")?;
    offer(&first, &member_key, Ok(valid))?;
    first.shows("nodes --members", "intruder")?;
    let revoked = first.run("nodes remove member --revoke --json")?;
    ensure!(
        revoked.contains("which remain members: intruder"),
        "{revoked}"
    );
    Ok(())
}

#[test]
fn stranger_cannot_make_a_node_report_that_it_was_revoked() -> Result<()> {
    let dir = TestDir::new()?;
    let first = start(&dir, "first")?;
    let cluster = first.run("invite")?.parse::<Token>()?.cluster;
    let outsider = NodeKey::from_seed(&[9; 32]);

    let notice = revocation(cluster, &outsider, node_key(&first)?.id());
    let text = "this node was revoked; to join again, stop it, empty its state directory and use \
                a new invitation";
    for response in [Ok(vec![notice]), Err(Error::Forbidden(text.into()))] {
        offer(&first, &outsider, response)?;
        let status = first.run("status")?;
        ensure!(!status.contains("was revoked"), "{status}");
    }
    Ok(())
}

#[test]
fn ineffective_revocation_stays_so_when_its_author_is_revoked() -> Result<()> {
    let dir = TestDir::new()?;
    let first = start(&dir, "first")?;
    let token = first.run("invite --admin --reusable")?;
    let hostile = node_key(&start_invited(&dir, "hostile", &token)?)?;
    let victim = start_invited(&dir, "victim", &token)?;

    let cluster = token.parse::<Token>()?.cluster;
    let attempt = revocation(cluster, &hostile, node_key(&victim)?.id());
    offer(&first, &hostile, Ok(vec![attempt]))?;
    first.run("nodes remove hostile --revoke")?;

    victim.run("drain first --reason still-an-administrator")?;
    first.shows("drain", "still-an-administrator")
}
