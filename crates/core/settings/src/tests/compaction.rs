//! What a compaction drops, and what it must not.

use super::*;
use crate::entry::message;
use std::time::Duration;

const YEAR: Duration = Duration::from_hours(365 * 24);

/// Makes a change on administrator node `node`, in its first run.
fn change(replica: &mut Replica, node: u8, now: Timestamp, statement: Statement) {
    change_in_run(replica, (node, 1), now, statement);
}

fn change_in_run(
    replica: &mut Replica,
    (node, run): (u8, u8),
    now: Timestamp,
    statement: Statement,
) {
    let position = replica.next_position(key(node).id(), NodeId([run; 32]), now);
    let body = Body {
        position: position.expect("valid"),
        ..Body::new("test".into(), now, statement)
    };
    let entry = SignedEntry::new(root().cluster(), &key(node), &body);
    assert_eq!(replica.merge(vec![entry]), 0);
}

fn write(replica: &mut Replica, node: u8, name: &str, value: Option<u8>, now: Timestamp) {
    let set = replica.set(name.into(), value.map(Into::into), None, now);
    change(replica, node, now, set.expect("a valid key"));
}

fn compact(replica: &mut Replica, node: u8, now: Timestamp) {
    let compaction = replica.compaction(replica.horizon(), &replica.garbage(Some(now)), now);
    change(replica, node, now, Statement::Compact(compaction));
}

/// Returns the keys of all stored settings, including tombstones.
fn stored(replica: &Replica) -> Vec<&str> {
    let keys = replica.bodies().filter_map(|body| match &body.statement {
        Statement::Set { key, .. } => Some(key.as_str()),
        _ => None,
    });
    keys.collect()
}

#[test]
fn node_that_was_off_for_a_year_revives_nothing() {
    let mut online = cluster();
    write(&mut online, 2, "deleted", Some(1), NOW);
    write(&mut online, 2, "kept", Some(1), NOW);
    let mut off = online.clone();

    write(&mut online, 3, "deleted", None, NOW);
    revoke(&mut online, 2, 1);
    for now in [NOW, NOW + YEAR / 2, NOW + YEAR] {
        compact(&mut online, 3, now);
    }
    assert_eq!(stored(&online), ["kept"]);

    exchange(&mut online, &mut off);
    assert_eq!(stored(&off), ["kept"]);
    assert_eq!(online.digest(), off.digest());
    assert!(!is_member(&off, 1) && is_administrator(&off, 2));
}

#[test]
fn changes_in_another_partition_survive_a_compaction() {
    let mut first = cluster();
    write(&mut first, 2, "shared", Some(1), NOW);
    let mut second = first.clone();

    // The clock of the second partition is behind.
    write(&mut second, 2, "unseen", Some(2), Timestamp(1));
    write(&mut first, 3, "shared", None, NOW);
    compact(&mut first, 3, NOW + YEAR);
    compact(&mut second, 2, NOW);

    exchange(&mut first, &mut second);
    assert_eq!(stored(&first), ["unseen"]);
    assert_eq!(first.digest(), second.digest());
}

#[test]
fn node_that_starts_from_a_backup_erases_none_of_its_later_changes() {
    let mut peer = cluster();
    let mut restored = peer.clone();
    write(&mut peer, 2, "after the backup", Some(1), NOW);

    let now = NOW + Duration::from_hours(1);
    change_in_run(&mut restored, (2, 2), now, setting(1, Some(1)));
    compact(&mut restored, 3, now);
    exchange(&mut peer, &mut restored);
    assert_eq!(stored(&restored), ["after the backup", "k"]);
}

#[test]
fn expired_setting_goes_only_after_a_grace_on_an_agreed_clock() {
    let mut replica = cluster();
    let set = replica.set("k".into(), Some(json!(1)), Some(NOW), NOW);
    change(&mut replica, 2, NOW, set.expect("a valid key"));
    assert_eq!(replica.garbage(None).bytes, 0);

    compact(&mut replica, 2, NOW + Duration::from_hours(1));
    assert_eq!(stored(&replica), ["k"]);
    compact(&mut replica, 2, NOW + Duration::from_hours(25));
    assert!(stored(&replica).is_empty());
}

#[test]
fn compaction_cannot_drop_a_revocation_or_an_administrator() {
    let mut replica = cluster();
    revoke(&mut replica, 0, 1);
    let everything = Compaction {
        seen: Horizon {
            floor: 1 << 50,
            ..Horizon::default()
        },
        kept: [].into(),
    };
    assert_eq!(
        replica.merge(vec![by(9, Statement::Compact(everything.clone()))]),
        1
    );
    change(&mut replica, 2, NOW, Statement::Compact(everything));

    assert!(replica.trust().revoked().contains_key(&key(1).id()));
    assert!(
        [2, 3, 201, 202]
            .iter()
            .all(|signer| is_administrator(&replica, *signer))
    );
}

#[test]
fn statement_of_a_later_version_is_kept_and_relayed() {
    let body = by(2, setting(1, Some(1)))
        .body
        .replace(r#""set""#, r#""quota""#);
    let signature = key(2).sign(&message(root().cluster(), &body)).to_vec();
    let later = SignedEntry::from_parts(key(2).id(), body, signature);

    let mut replica = cluster();
    assert_eq!(replica.merge(vec![later.clone()]), 0);
    compact(&mut replica, 3, NOW + YEAR);
    let relayed = replica.missing_from(&Summary::default());
    assert!(relayed.iter().any(|entry| entry.body == later.body));
}
