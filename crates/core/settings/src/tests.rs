mod compaction;
mod signing;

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

/// Keys from this seed on belong to people, who are named after it.
const FIRST_PERSON: u8 = 200;

fn sign_as(key: &NodeKey, author: &str, statement: Statement) -> SignedEntry {
    let body = Body::new(author.into(), NOW, statement);
    SignedEntry::new(root().cluster(), key, &body)
}

fn sign(key: &NodeKey, statement: Statement) -> SignedEntry {
    sign_as(key, "test", statement)
}

/// Signs with the root key if `signer` is 0, and otherwise as that node or person.
fn by(signer: u8, statement: Statement) -> SignedEntry {
    match signer {
        0 => sign(root().key(), statement),
        FIRST_PERSON.. => sign_as(&key(signer), &format!("admin:p{signer}@n"), statement),
        _ => sign(&key(signer), statement),
    }
}

/// Returns a single-use invitation that was created on node 3.
fn terms(token: u8, admin: bool) -> Invitation {
    Invitation {
        id: key(token).id(),
        expires: NOW,
        reusable: false,
        admin,
        issuer: key(3).id(),
        labels: Default::default(),
        initial_key: *root().initial_key().secret(),
    }
}

fn invitation(token: u8, admin: bool) -> Statement {
    Statement::Invite(terms(token, admin))
}

fn admission(token: u8, node: u8, admitter: u8) -> SignedEntry {
    let cluster = root().cluster();
    let signer = if admitter == 0 {
        cluster
    } else {
        key(admitter).id()
    };
    let request = admission_request(cluster, &key(token), key(node).id(), "test", signer);
    by(admitter, Statement::Admit(request))
}

fn appointment(person: u8) -> Statement {
    Statement::Appoint(Appointment {
        key: key(person).id(),
        name: format!("p{person}"),
        rank: person.into(),
    })
}

/// Returns a cluster with member 1, administrator nodes 2 and 3, and people 201 and 202. Node `n`
/// used token `100 + n`.
fn cluster() -> Replica {
    let mut replica = empty();
    for node in 1..=3 {
        let invitation = by(0, invitation(100 + node, node > 1));
        let admission = admission(100 + node, node, 0);
        assert_eq!(replica.merge(vec![admission, invitation]), 0);
    }
    let people = vec![by(0, appointment(201)), by(0, appointment(202))];
    assert_eq!(replica.merge(people), 0);
    replica
}

/// Revokes a node or person, and keeps its entries.
fn revocation(replica: &Replica, revoked: u8) -> Statement {
    let mut revocation = replica.trust().rotation([revoked; 32]);
    let id = key(revoked).id();
    revocation.kept = replica.kept(&[id].into(), &[].into(), NOW).0;
    match revoked {
        FIRST_PERSON.. => revocation.people.insert(id, String::new()),
        _ => revocation.nodes.insert(id, String::new()),
    };
    Statement::Revoke(revocation)
}

fn revoke(replica: &mut Replica, signer: u8, revoked: u8) {
    replica.merge(vec![by(signer, revocation(replica, revoked))]);
}

fn is_member(replica: &Replica, node: u8) -> bool {
    replica.trust().is_admitted(key(node).id())
}

fn is_administrator(replica: &Replica, signer: u8) -> bool {
    replica.trust().is_administrator(key(signer).id())
}

fn setting(version: u64, value: Option<u8>) -> Statement {
    Statement::Set {
        key: "k".into(),
        version,
        value: value.map(|value| value.to_string()),
        expires: None,
        replaces: [].into(),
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
            appointment(210),
            revocation(&replica, 2),
        ] {
            assert_eq!(replica.merge(vec![sign(&signer, statement)]), 1);
        }
    }
    assert_eq!(replica.merge(vec![admission(1, 9, 1)]), 1);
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
    let deletion = replica.set("k".into(), None, None, NOW).expect("valid key");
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
fn admission_needs_the_token_and_a_members_countersignature() {
    let mut replica = cluster();
    replica.merge(vec![by(0, invitation(50, false))]);

    // Neither the token's key, the new node nor a ring of outsiders can countersign.
    for admitter in [50, 9, 8] {
        assert_eq!(replica.merge(vec![admission(50, 9, admitter)]), 1);
    }
    let reusable = Invitation {
        reusable: true,
        ..terms(51, false)
    };
    replica.merge(vec![by(0, Statement::Invite(reusable))]);
    assert_eq!(
        replica.merge(vec![admission(51, 8, 9), admission(51, 9, 8)]),
        2
    );

    // A member cannot use a request that was made to another, or rename the node.
    let (_, body) = admission(50, 9, 2).open(root().cluster()).expect("valid");
    assert_eq!(replica.merge(vec![by(1, body.statement.clone())]), 1);
    assert_eq!(
        replica.merge(vec![sign_as(&key(2), "n1", body.statement)]),
        1
    );

    assert_eq!(
        replica.merge(vec![admission(51, 8, 9), admission(50, 9, 1)]),
        0
    );
    assert!(is_member(&replica, 8) && is_member(&replica, 9));
}

#[test]
fn spent_invitations_admit_no_further_node() {
    let mut replica = cluster();
    let expired = Invitation {
        expires: Timestamp(NOW.0 - 1),
        ..terms(50, false)
    };
    replica.merge(vec![
        by(0, Statement::Invite(expired)),
        by(0, invitation(51, false)),
    ]);
    let unused = replica.trust().invitation(key(51).id()).expect("known");
    replica.merge(vec![by(2, Statement::Revoke(unused.closure()))]);

    for token in [101, 102, 50, 51] {
        for admitter in 0..=3 {
            assert_eq!(replica.merge(vec![admission(token, 9, admitter)]), 1);
        }
    }
    assert!(is_member(&replica, 1) && !is_member(&replica, 9));
}

#[test]
fn closure_decides_between_two_uses_of_one_token() {
    let mut first = cluster();
    first.merge(vec![by(0, invitation(50, false))]);
    let mut second = first.clone();
    first.merge(vec![admission(50, 8, 1)]);
    second.merge(vec![admission(50, 9, 2)]);

    let used = first.trust().invitation(key(50).id()).expect("known");
    first.merge(vec![by(0, Statement::Revoke(used.closure()))]);
    exchange(&mut first, &mut second);
    assert_eq!(first.digest(), second.digest());
    assert!(is_member(&second, 8) && !is_member(&second, 9));
}

#[test]
fn only_the_issuer_or_the_root_key_admits_an_administrator() {
    let mut replica = cluster();
    replica.merge(vec![by(201, invitation(50, true))]);
    assert_eq!(
        replica.merge(vec![admission(50, 9, 1), admission(50, 9, 2)]),
        2
    );
    assert_eq!(replica.merge(vec![admission(50, 9, 3)]), 0);
    assert!(is_administrator(&replica, 9));
}

#[test]
fn stranger_passes_on_a_rotation_but_adds_no_member() {
    let mut source = cluster();
    revoke(&mut source, 2, 77);
    let mut replica = empty();
    replica.merge_from_stranger(source.missing_from(replica.summary()));
    assert_eq!(replica.gossip_key(), source.gossip_key());
    assert!(!is_member(&replica, 1));
}

#[test]
fn revocation_keeps_known_admissions_and_drops_later_ones() {
    let mut online = cluster();
    let reusable = Invitation {
        reusable: true,
        ..terms(50, false)
    };
    online.merge(vec![
        by(0, Statement::Invite(reusable)),
        admission(50, 8, 1),
    ]);
    let mut offline = online.clone();
    revoke(&mut online, 2, 1);

    // The other side admits a further key, then makes a rotation that lists it as a member.
    offline.merge(vec![admission(50, 9, 1)]);
    revoke(&mut offline, 3, 77);
    assert!(is_member(&offline, 9));
    let leaked = offline.gossip_key();

    exchange(&mut online, &mut offline);
    assert_eq!(
        [1, 8, 9].map(|node| is_member(&offline, node)),
        [false, true, false]
    );
    assert_eq!(online.gossip_key(), offline.gossip_key());
    assert_ne!(offline.gossip_key(), leaked);

    online.merge(vec![by(0, invitation(51, false))]);
    assert_eq!(online.merge(vec![admission(51, 9, 1)]), 1);
}

#[test]
fn administrators_revoke_only_those_below_them() {
    let order = [0, 201, 202, 2, 3];
    for (position, signer) in order.into_iter().enumerate() {
        for (other, revoked) in order.into_iter().enumerate().skip(1) {
            let mut replica = cluster();
            revoke(&mut replica, signer, revoked);
            let may_revoke = position < other && signer != 2;
            assert_eq!(
                is_administrator(&replica, revoked),
                !may_revoke,
                "{signer} revokes {revoked}"
            );
        }
    }
}

#[test]
fn only_people_and_the_root_key_add_administrators() {
    let mut replica = cluster();
    assert_eq!(
        replica.merge(vec![by(2, invitation(50, true)), by(2, appointment(210))]),
        2
    );
    // A person cannot appoint a key that outranks the person's own.
    assert_eq!(replica.merge(vec![by(202, appointment(200))]), 1);
    assert_eq!(
        replica.merge(vec![
            by(210, setting(1, Some(1))),
            by(202, appointment(210))
        ]),
        0
    );
    assert_eq!(value(&replica), Some(json!(1)));
}

#[test]
fn author_names_the_person_who_signed() {
    let mut replica = cluster();
    for (signer, author) in [(202, "admin:p201@n"), (202, "root@n"), (2, "admin:p201@n")] {
        let entry = sign_as(&key(signer), author, setting(1, Some(1)));
        assert_eq!(replica.merge(vec![entry]), 1, "{signer} as {author}");
    }
}

#[test]
fn revoking_an_administrator_gives_its_entries_no_more_authority() {
    for (hostile, victim) in [(2, 3), (2, 201), (202, 201)] {
        let mut replica = cluster();
        revoke(&mut replica, hostile, victim);
        revoke(&mut replica, 0, hostile);
        assert!(is_administrator(&replica, victim) && !is_administrator(&replica, hostile));
    }
}

#[test]
fn revoked_administrator_keeps_only_its_known_entries() {
    for administrator in [2, 202] {
        let mut replica = cluster();
        replica.merge(vec![
            by(administrator, setting(1, Some(1))),
            by(administrator, invitation(50, false)),
            admission(50, 8, 1),
        ]);
        revoke(&mut replica, 201, administrator);

        let later = [
            setting(2, Some(2)),
            appointment(210),
            revocation(&replica, 1),
        ];
        assert_eq!(replica.merge(later.map(|s| by(administrator, s)).into()), 3);

        let mut restored = empty();
        assert_eq!(restored.merge(replica.missing_from(&Summary::default())), 0);
        assert_eq!(value(&restored), Some(json!(1)));
        assert!(is_member(&restored, 8) && is_member(&restored, 1));
    }
}

#[test]
fn revoking_an_administrator_frees_an_exhausted_version() {
    let mut replica = cluster();
    let hostile = by(2, setting(u64::MAX, Some(1)));
    replica.merge(vec![hostile.clone()]);
    assert_eq!(
        replica.set("k".into(), None, None, NOW),
        Err(Error::InvalidVersion(key(2).id()))
    );
    assert_eq!(
        replica.kept(&[key(2).id()].into(), &[].into(), NOW).1,
        ["k"]
    );
    revoke(&mut replica, 0, 2);

    let update = replica
        .set("k".into(), Some(json!(2)), None, NOW)
        .expect("valid version");
    assert_eq!(replica.merge(vec![by(3, update), hostile]), 1);
    assert_eq!(value(&replica), Some(json!(2)));
}

#[test]
fn member_writes_only_its_own_small_settings_until_it_is_revoked() {
    let set = |key: String, bytes: usize| Statement::Set {
        key,
        version: 1,
        value: Some("1".repeat(bytes)),
        expires: None,
        replaces: [].into(),
    };
    let own = |setting: NodeSetting| setting.key(key(1).id());
    let mut replica = cluster();
    for refused in [
        set(NodeSetting::Drain.key(key(2).id()), 1),
        set(own(NodeSetting::Silence(NodeSetting::SILENCES)), 1),
        set(own(NodeSetting::Drain) + "/more", 1),
        set(own(NodeSetting::Drain), 2000),
        set("drain/test".into(), 1),
    ] {
        assert_eq!(replica.merge(vec![by(1, refused)]), 1);
    }
    let by_outsider = by(9, set(NodeSetting::Drain.key(key(9).id()), 1));
    assert_eq!(replica.merge(vec![by_outsider]), 1);

    assert_eq!(
        replica.merge(vec![by(1, set(own(NodeSetting::Drain), 1))]),
        0
    );
    assert_eq!(value(&replica), Some(json!(1)));
    revoke(&mut replica, 2, 1);
    assert_eq!(value(&replica), None);
}

#[test]
fn revocation_notice_is_verifiable_and_has_no_key_share() {
    let node = key(1).id();
    let notice = Statement::Revoke(Revocation {
        nodes: [(node, String::new())].into(),
        ..Revocation::default()
    });
    let mut replica = cluster();
    revoke(&mut replica, 201, 1);
    replica.merge(vec![by(201, notice.clone())]);

    let entries = replica.revocation_notice(node);
    assert!(empty().is_revocation_notice(&entries, node));
    assert!(!cluster().is_revocation_notice(&[by(9, notice)], node));

    let mut revoked = cluster();
    revoked.merge(entries);
    assert_eq!(revoked.gossip_key(), cluster().gossip_key());
}

#[test]
fn admin_key_detects_typing_mistakes() {
    let text = AdminKey::encode(root().cluster(), &[201; 32]);
    let id = |text: &str| text.parse::<AdminKey>().map(|key| key.key().id());
    assert_eq!(id(&format!("{text}\n")), Ok(key(201).id()));
    assert_eq!(id(&"00".repeat(32)), Ok(root().cluster()));
    for end in 0..text.len() {
        assert!(id(&text[..end]).is_err());
        assert!(id(&format!("{}u{}", &text[..end], &text[end + 1..])).is_err());
    }
}

#[test]
fn audit_log_keeps_the_newest_entries() {
    let root = root();
    let entries = (0..1010).map(|second| {
        let statement = Statement::Audit {
            action: "test".into(),
            detail: String::new(),
        };
        let body = Body::new(
            "test".into(),
            Timestamp::from_seconds(second.into()),
            statement,
        );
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

    let at = Timestamp::from_seconds;
    assert_eq!(replica.audit_time(at(500.0)), at(500.0));
    assert_eq!(replica.audit_time(at(5.0)), at(1009.0), "a slow clock");
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(48))]

    #[test]
    fn replicas_converge(
        steps in prop::collection::vec((0..2usize, 0..7u8, 0..7usize, 1..7usize), 0..16),
    ) {
        let keys = [0, 1, 2, 3, 201, 202, 203];
        let mut sides = [cluster(), cluster()];
        for (side, action, signer, other) in steps {
            let signer = keys[signer];
            let n = other as u8;
            let reusable = Invitation { reusable: true, ..terms(50 + n % 2, false) };
            let entry = match action {
                0 | 1 => by(signer, revocation(&sides[side], keys[other])),
                2 => by(signer, Statement::Invite(reusable)),
                3 => admission(50 + n % 2, 10 + n, signer % 4),
                4 => by(signer, appointment(203)),
                5 => by(signer, setting(n.into(), None)),
                _ => by(signer, setting(n.into(), Some(action))),
            };
            sides[side].merge(vec![entry]);
        }

        let [a, b] = &mut sides;
        exchange(a, b);
        prop_assert_eq!(a.digest(), b.digest());
        prop_assert_eq!(a.gossip_key(), b.gossip_key());
        prop_assert_eq!(empty().merge(a.missing_from(&Summary::default())), 0);
    }
}
