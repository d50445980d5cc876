//! What a client with an administrator key signs when the node lies.

use super::*;
use peermon_api::channels::{DeleteChannel, SETTINGS_PREFIX};
use peermon_model::Principal;
use std::time::Duration;

const SEED: [u8; 32] = [7; 32];

/// A cluster with the channels `a` and `b`.
fn with_channels() -> Replica {
    let mut replica = cluster();
    for name in ["a", "b"] {
        let set = replica.set(
            format!("{SETTINGS_PREFIX}{name}"),
            Some(json!({})),
            None,
            NOW,
        );
        replica.merge(vec![by(0, set.expect("a valid key"))]);
    }
    replica
}

/// Returns the bodies that a node prepares for the deletion of a channel.
fn proposal(replica: &Replica, name: &str) -> Vec<String> {
    let terms = Terms {
        principal: Principal::Administrator("p201".into()),
        authority: Authority::Person,
        signer: key(201).id(),
        node: key(1).id(),
        run: NodeId(SEED),
        node_name: "n".parse().expect("a valid name"),
        time: NOW,
        seed: SEED,
    };
    let mut draft = Draft::new(replica, &terms);
    draft
        .delete(format!("{SETTINGS_PREFIX}{name}"))
        .expect("allowed");
    draft
        .finish()
        .expect("allowed")
        .iter()
        .map(Body::to_json)
        .collect()
}

/// Lets the client sign the deletion of channel `a`.
fn sign_deletion(entries: Vec<SignedEntry>, proposed: &[String], now: Timestamp) -> Option<usize> {
    let admin_key: AdminKey = AdminKey::encode(root().cluster(), &[201; 32])
        .parse()
        .ok()?;
    let basis = Basis {
        entries,
        facts: "null".into(),
        readers: Default::default(),
        node: key(1).id(),
        run: NodeId(SEED),
        node_name: "n".into(),
        time: NOW,
    };
    let request = (&Editor::of::<DeleteChannel>(), &br#"{"name":"a"}"#[..]);
    let signatures = admin_key.sign(request, basis, SEED, now, proposed);
    signatures.ok().map(|signatures| signatures.len())
}

#[test]
fn client_signs_only_what_it_builds_from_its_request() {
    let replica = with_channels();
    let entries = replica.missing_from(&Summary::default());
    let honest = proposal(&replica, "a");
    assert_eq!(sign_deletion(entries.clone(), &honest, NOW), Some(2));

    let appointment = by(201, appointment(210)).body;
    let edited = honest[0].replace("null", r#""1""#);
    for lie in [
        proposal(&replica, "b"),
        [&honest[..], &[appointment]].concat(),
        vec![edited, honest[1].clone()],
        honest[..1].to_vec(),
        Vec::new(),
    ] {
        assert_eq!(sign_deletion(entries.clone(), &lie, NOW), None, "{lie:?}");
    }
}

#[test]
fn client_does_not_build_on_forged_entries_or_a_wrong_clock() {
    let replica = with_channels();
    let entries = replica.missing_from(&Summary::default());
    let honest = proposal(&replica, "a");
    let hours = |hours| NOW + Duration::from_hours(hours);
    assert_eq!(sign_deletion(entries.clone(), &honest, hours(12)), Some(2));
    assert_eq!(sign_deletion(entries.clone(), &honest, hours(100)), None);

    // A version this high would make the deletion outlast every later change.
    let inflated = Statement::Set {
        key: format!("{SETTINGS_PREFIX}a"),
        version: 1 << 60,
        value: Some("{}".into()),
        expires: None,
        replaces: [].into(),
    };
    let mut imagined = replica.clone();
    imagined.merge(vec![by(0, inflated.clone())]);
    let forged = [entries, vec![by(1, inflated)]].concat();
    assert_eq!(sign_deletion(forged, &proposal(&imagined, "a"), NOW), None);
}
