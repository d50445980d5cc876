use super::*;
use crate::testing::{RECEIVER, Site, node};
use peermon_model::MemberState;

/// Assigns the roles, with the nodes of the given numbers as the possible senders.
fn assign(roles: &mut Roles, site: &Site, eligible: &[u8]) {
    let nodes = eligible
        .iter()
        .filter_map(|number| site.table.node(&node(*number)));
    roles.assign(
        &site.view().snapshot,
        [(RECEIVER.into(), nodes.collect())].into(),
    );
}

fn roles_of(me: u8, eligible: &[u8]) -> Roles {
    let mut roles = Roles::new(node(me));
    assign(&mut roles, &Site::of(me), eligible);
    roles
}

#[test]
fn all_nodes_choose_the_same_senders() {
    for (eligible, count) in [(&[1, 2, 3, 4, 5][..], 3), (&[2, 4], 2), (&[], 0)] {
        let first = roles_of(1, eligible);
        assert_eq!(first.senders(RECEIVER).len(), count);
        for me in 2..=5 {
            assert_eq!(
                roles_of(me, eligible).senders(RECEIVER),
                first.senders(RECEIVER)
            );
        }
    }
}

#[test]
fn former_sender_is_believed_until_the_handover_ends() {
    let mut roles = roles_of(1, &[1, 2]);
    let mut site = Site::of(1);
    site.set_state(2, MemberState::Down);
    assign(&mut roles, &site, &[1, 2]);
    assert_eq!(roles.senders(RECEIVER), [node(1)]);
    for (elapsed, is_believed) in [(HANDOVER / 2, true), (HANDOVER, false)] {
        roles.expire(site.now() + elapsed);
        assert_eq!(roles.sends_to(node(2)).contains(RECEIVER), is_believed);
    }
}

#[test]
fn node_stands_in_only_if_it_may_send_and_no_sender_answers() {
    let all = [1, 2, 3, 4, 5];
    let senders = roles_of(1, &all).senders(RECEIVER).to_vec();
    let me = (1..=5)
        .find(|number| !senders.contains(&node(*number)))
        .expect("two are left");
    let others = Vec::from_iter(all.into_iter().filter(|number| *number != me));
    for (eligible, unreachable, expected) in
        [(&all[..], 3, Some(0)), (&all, 2, None), (&others, 3, None)]
    {
        let mut roles = roles_of(me, eligible);
        roles.follow_links(|id| senders[..unreachable].contains(&id));
        assert_eq!(
            roles.position(RECEIVER),
            expected,
            "{eligible:?} {unreachable}"
        );
    }
}
