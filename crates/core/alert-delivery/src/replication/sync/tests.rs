use super::*;
use crate::log::tests::episode;
use crate::testing::{RECEIVER, Site, node};

/// One of the two senders of a cluster that has no other nodes.
struct Sender {
    site: Site,
    log: Log,
    roles: Roles,
    links: Links,
}

const IDLE: &InProgress = &InProgress {
    open: BTreeSet::new(),
    next: 0,
};

impl Sender {
    fn new(me: u8, episodes: u32) -> Sender {
        let mut site = Site::of(me);
        site.table.nodes.truncate(2);
        let mut roles = Roles::new(node(me));
        let eligible = [(RECEIVER.into(), site.table.nodes.iter().collect())];
        roles.assign(&site.view().snapshot, eligible.into());
        let log = site.log(&Vec::from_iter(
            (0..episodes).map(|number| episode(me, number)),
        ));
        Sender {
            links: Links::new(log.run()),
            site,
            log,
            roles,
        }
    }

    /// Returns the links, with the state that their methods take.
    fn parts(&mut self) -> (&mut Links, View<'_>, Own<'_>) {
        let own = Own {
            log: &self.log,
            roles: &self.roles,
            attempts: IDLE,
            table: &self.site.table,
        };
        (&mut self.links, self.site.view(), own)
    }

    fn receive(&mut self, peer: NodeId, message: &SyncLog) -> bool {
        let view = self.site.view();
        self.links
            .receive(&view, &self.roles, &mut self.log, peer, message)
    }

    /// Makes the requests that are due, and returns their number. The response with the index `lost` does not arrive.
    fn exchange(&mut self, peer: &mut Sender, lost: Option<usize>) -> usize {
        let (me, peer_id) = (self.site.table.me, peer.site.table.me);
        let mut requests = Vec::new();
        let (links, view, own) = self.parts();
        links.step(&view, own, &mut requests);

        let mut count = 0;
        while let Some(Output::Sync(_, request)) = requests.pop() {
            peer.receive(me, &request);
            let (links, view, own) = peer.parts();
            let response = links.reply(view.now(), me, own);
            let progress = if lost == Some(count) {
                Progress::Failed
            } else if self.receive(peer_id, &response) {
                Progress::Complete
            } else {
                Progress::Partial
            };
            let (links, view, own) = self.parts();
            requests.extend(links.finish(&view, peer_id, progress, own));
            count += 1;
        }
        count
    }
}

#[test]
fn cluster_without_alerts_exchanges_nothing() {
    assert_eq!(Sender::new(1, 0).exchange(&mut Sender::new(2, 0), None), 0);
}

#[test]
fn both_senders_get_all_episodes_and_then_rest() {
    // 300 episodes take several pages.
    for (own, foreign, lost) in [
        (1, 0, None),
        (1, 300, None),
        (300, 1, None),
        (300, 300, Some(0)),
        (300, 300, Some(2)),
    ] {
        let (mut first, mut second) = (Sender::new(1, own), Sender::new(2, foreign));
        first.exchange(&mut second, lost);
        assert_eq!(first.links.is_failing(node(2)), lost.is_some());
        first.site.seconds += 10;
        first.exchange(&mut second, None);

        for sender in [&first, &second] {
            assert_eq!(
                sender.log.episodes().count() as u32,
                own + foreign,
                "{own} {foreign} {lost:?}"
            );
        }
        assert!(first.links.has_followed(node(2)));
        assert_eq!(first.exchange(&mut second, None), 0);
    }
}
