use super::*;
use crate::testing::{Site, at, fired, node};
use peermon_alert_rules::query::episode_id::StartId;

/// Returns how the sender `n1` ends the first of `episodes`, if it has watched them for `seconds`, from 100 s into the
/// test. `change` prepares what `n1` knows.
fn end(episodes: &[Episode], seconds: u64, change: impl FnOnce(&mut Site)) -> Option<String> {
    let mut site = Site::of(1);
    site.seconds = 100;
    change(&mut site);
    let log = site.log(episodes);
    let mut closer = Closer::default();
    let mut ends = Vec::new();
    for wait in [0, seconds] {
        site.seconds += wait;
        let evidence = Evidence {
            view: &site.view(),
            log: &log,
            rules: &Rules::default(),
            links: &Links::new(StartId(1)),
            table_alerts: &BTreeSet::new(),
            stores_alert_log: true,
            own_firing: &BTreeSet::new(),
        };
        ends = closer.judge(&evidence, true, &mut Vec::new());
    }
    let (_, end) = ends.into_iter().find(|(id, _)| *id == episodes[0].id)?;
    Some(match end.reason {
        Some(reason) => reason.text().into(),
        None => {
            let time = end.stated.unwrap_or(end.time);
            format!("recovered at {}", time.since(at(0)).as_secs())
        }
    })
}

fn own() -> Episode {
    fired(2, 10).of_kind(Kind::Own)
}

fn kill_origin(site: &mut Site) {
    site.set_state(2, MemberState::Down);
}

fn unlist_origin(site: &mut Site) {
    site.table.nodes.remove(1);
}

#[test]
fn loss_of_the_origin_is_no_recovery() {
    assert_eq!(end(&[own()], 86_400, |_| {}), None);
    assert_eq!(end(&[own()], 86_400, kill_origin), None);
    assert_eq!(end(&[own()], 86_400, unlist_origin), None);
}

#[test]
fn statement_ends_the_episode_of_a_lost_origin() {
    type Change = fn(&mut Site);
    let cases: [(Change, u64, Cause); 4] = [
        (
            |site| _ = site.revoked.insert(node(2)),
            0,
            Cause::NodeRevoked,
        ),
        (
            |site| _ = site.policy.removed.insert(node(2)),
            0,
            Cause::NodeForgotten,
        ),
        (
            |site| site.policy.rules.clear(),
            SETTINGS_LAG.as_secs(),
            Cause::RuleRemoved,
        ),
        (|_| {}, RETENTION.as_secs(), Cause::NodeUnlisted),
    ];
    for (change, seconds, cause) in cases {
        let ended = end(&[own()], seconds, |site| {
            unlist_origin(site);
            change(site);
        });
        assert_eq!(ended.as_deref(), Some(cause.reason()));
    }
}

#[test]
fn certain_recovery_on_another_node_ends_the_same_event() {
    let other = || fired(3, 20).until(50);
    for (others, expected) in [
        (vec![other()], Some("recovered at 50")),
        (vec![other().provisional()], None),
        (vec![fired(3, 0).until(5)], None),
        (vec![other(), fired(4, 30)], None),
    ] {
        let episodes = [vec![own()], others].concat();
        assert_eq!(
            end(&episodes, 0, kill_origin).as_deref(),
            expected,
            "{episodes:?}"
        );
    }
}

#[test]
fn episode_of_a_lost_origin_gets_the_end_that_the_client_stated() {
    let mut other = fired(3, 10).of_kind(Kind::Posted).until(50);
    other.end.as_mut().expect("it has ended").stated = Some(at(30));
    let episodes = [fired(2, 10).of_kind(Kind::Posted), other];
    assert_eq!(
        end(&episodes, 0, kill_origin).as_deref(),
        Some("recovered at 30")
    );
}
