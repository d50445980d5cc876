use crate::*;
use peermon_model::{NodeId, Timestamp};
use peermon_trust::NodeKey;
use proptest::prelude::*;
use serde_json::json;

const NOW: Timestamp = Timestamp(1_000_000);

fn root() -> RootSecret {
    RootSecret::new(&[0; 32])
}

fn key(seed: u8) -> NodeKey {
    NodeKey::from_seed(&[seed; 32])
}

fn empty() -> Replica {
    Replica::new(root().cluster(), root().initial_key())
}

fn sign(key: &NodeKey, statement: Statement) -> SignedEntry {
    let body = Body {
        author: "test".into(),
        time: NOW,
        statement,
    };
    SignedEntry::new(root().cluster(), key, &body)
}

fn invitation(token: u8, admin: bool) -> Statement {
    Statement::Invite(Invitation {
        id: key(token).id(),
        expires: NOW,
        reusable: false,
        admin,
        initial_key: *root().initial_key().secret(),
    })
}

fn admission(token: u8, node: u8) -> SignedEntry {
    sign(&key(token), Statement::Admit(key(node).id()))
}

/// Returns a cluster with member 1 and administrators 2 and 3. Node `n` used token `100 + n`.
fn cluster() -> Replica {
    let mut replica = empty();
    for node in 1..=3 {
        let invitation = sign(root().key(), invitation(100 + node, node > 1));
        assert_eq!(
            replica.merge(vec![admission(100 + node, node), invitation]),
            0
        );
    }
    replica
}

fn revocation(replica: &Replica, node: u8) -> Statement {
    let nodes = [(key(node).id(), String::new())].into();
    Statement::Revoke(replica.trust().rotation(nodes, [node; 32]))
}

fn setting(version: u64, value: Option<u8>) -> Statement {
    Statement::Set {
        key: "k".into(),
        version,
        value: value.map(|value| value.to_string()),
    }
}

fn value(replica: &Replica) -> Option<serde_json::Value> {
    replica.bodies().find_map(|body| match &body.statement {
        Statement::Set { value, .. } => value.as_ref()?.parse().ok(),
        _ => None,
    })
}

fn exchange(a: &mut Replica, b: &mut Replica) {
    a.merge(b.missing_from(a.summary()));
    b.merge(a.missing_from(b.summary()));
}

#[test]
fn members_and_token_holders_cannot_administer() {
    let mut replica = cluster();
    for signer in [key(1), key(101), key(102), key(9)] {
        for statement in [
            setting(1, Some(1)),
            invitation(50, false),
            revocation(&replica, 2),
        ] {
            assert_eq!(replica.merge(vec![sign(&signer, statement)]), 1);
        }
    }
    assert_eq!(replica.merge(vec![admission(1, 9)]), 1);
    assert_eq!(replica.digest(), cluster().digest());
}

#[test]
fn altered_and_foreign_entries_are_refused() {
    let mut altered = sign(root().key(), setting(1, Some(1)));
    let (_, body) = altered.open(root().cluster()).expect("valid entry");
    altered.body = altered.body.replace("test", "evil");
    let foreign = SignedEntry::new(NodeId([1; 32]), root().key(), &body);
    for entry in [altered, foreign] {
        let mut replica = empty();
        assert_eq!((replica.merge(vec![entry]), replica.digest()), (1, None));
    }
}

#[test]
fn root_proof_is_bound_to_one_node() {
    let proof = root().proof(key(1).id());
    assert!(is_root_proof(root().cluster(), key(1).id(), &proof));
    assert!(!is_root_proof(root().cluster(), key(2).id(), &proof));
}

#[test]
fn replaying_old_entries_changes_nothing() {
    let mut replica = cluster();
    replica.merge(vec![sign(root().key(), setting(9_000_000, Some(1)))]);
    let old = replica.missing_from(&Summary::default());

    // The deletion wins although its author's clock is behind.
    let deletion = replica.set("k".into(), None, NOW).expect("valid key");
    replica.merge(vec![
        sign(&key(2), deletion),
        sign(&key(2), revocation(&replica, 1)),
    ]);
    let digest = replica.digest();

    replica.merge(old);
    assert_eq!((replica.digest(), value(&replica)), (digest, None));
    assert!(!replica.trust().is_admitted(key(1).id()));
}

#[test]
fn revocation_covers_keys_admitted_with_the_same_token() {
    let (mut online, mut offline) = (cluster(), cluster());
    online.merge(vec![admission(101, 8), admission(101, 3)]);
    online.merge(vec![sign(&key(2), revocation(&online, 1))]);

    // The other side admits a further key, then makes a rotation that lists it as a member.
    offline.merge(vec![admission(101, 9)]);
    offline.merge(vec![sign(&key(3), revocation(&offline, 77))]);
    assert!(offline.trust().is_admitted(key(9).id()));
    let leaked = offline.gossip_key();

    exchange(&mut online, &mut offline);
    for node in [1, 8, 9] {
        assert!(!offline.trust().is_admitted(key(node).id()), "{node}");
    }
    assert_eq!(online.gossip_key(), offline.gossip_key());
    assert_ne!(offline.gossip_key(), leaked);
    assert!(
        offline.trust().is_admitted(key(3).id()),
        "it has its own admission"
    );
}

#[test]
fn only_the_root_key_changes_administrators() {
    let mut replica = cluster();
    assert_eq!(replica.merge(vec![sign(&key(2), invitation(50, true))]), 1);
    replica.merge(vec![sign(&key(2), revocation(&replica, 3))]);
    assert!(replica.trust().is_administrator(key(3).id()));
    assert!(replica.trust().revoked().is_empty());
}

#[test]
fn revoking_an_administrator_frees_an_exhausted_version() {
    let mut replica = cluster();
    let hostile = sign(&key(2), setting(u64::MAX, Some(1)));
    replica.merge(vec![hostile.clone()]);
    assert_eq!(
        replica.set("k".into(), None, NOW),
        Err(Error::InvalidVersion(key(2).id()))
    );

    let mut entries = vec![sign(root().key(), revocation(&replica, 2))];
    for body in replica.adopt(key(2).id(), NOW) {
        entries.push(sign(root().key(), body.statement));
    }
    replica.merge(entries);
    assert_eq!(value(&replica), Some(json!(1)));

    let update = replica
        .set("k".into(), Some(json!(2)), NOW)
        .expect("valid version");
    assert_eq!(replica.merge(vec![sign(&key(3), update), hostile]), 1);
    assert_eq!(value(&replica), Some(json!(2)));
}

#[test]
fn audit_log_keeps_the_newest_entries() {
    let root = root();
    let entries = (0..1010).map(|second| {
        let body = Body {
            author: "test".into(),
            time: Timestamp::from_seconds(second.into()),
            statement: Statement::Audit {
                action: "test".into(),
                detail: String::new(),
            },
        };
        SignedEntry::new(root.cluster(), root.key(), &body)
    });
    let mut replica = empty();
    replica.merge(entries.collect());
    assert!(
        replica
            .bodies()
            .map(|body| body.time.as_seconds() as u32)
            .eq(10..1010)
    );
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(48))]

    #[test]
    fn replicas_converge(
        steps in prop::collection::vec((0..2usize, 0..5u8, 0..4u8, 1..4u8), 0..16),
    ) {
        let mut sides = [cluster(), cluster()];
        for (side, action, signer, n) in steps {
            let signer = if signer == 0 { root().key().clone() } else { key(signer) };
            let entry = match action {
                0 => sign(&signer, revocation(&sides[side], n)),
                1 => admission(100 + n, 10 + n),
                2 => sign(&signer, setting(n.into(), None)),
                _ => sign(&signer, setting(n.into(), Some(action))),
            };
            sides[side].merge(vec![entry]);
        }

        let [a, b] = &mut sides;
        exchange(a, b);
        prop_assert_eq!(a.digest(), b.digest());
        prop_assert_eq!(a.gossip_key(), b.gossip_key());
    }
}
