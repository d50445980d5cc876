//! Robustness against authenticated members that send invalid sections.

use crate::ids::{LinkId, tag};
use crate::link::Link;
use crate::testing::{TestCluster, secs};
use crate::time::Version;
use crate::wire::Reader;
use crate::wire::packet::{self, Suspicion, put_section, section};
use proptest::prelude::*;
use std::time::Duration;

/// Four nodes of one zone and two of another.
const ZONES: [&str; 6] = ["a", "a", "a", "a", "b", "b"];

impl TestCluster {
    /// Delivers `sections` to the first node on one of its links.
    fn inject(&mut self, link: usize, sections: &[u8]) {
        let now = self.now;
        let engine = self.engine_mut(0);
        let links: Vec<LinkId> = engine.cx.links.ids().collect();
        // Earlier input may have closed every link.
        if let Some(link_id) = links.get(link % links.len().max(1)) {
            // Parse errors are expected.
            let _malformed =
                engine.read_sections(now, *link_id, engine.cx.now_version(now), Reader(sections));
        }
    }
}

/// A plausible building block of a section body.
#[derive(Clone, Debug)]
enum Fragment {
    Byte(u8),
    Small(u8),
    Nid(usize),
    Tag(usize),
    /// An offset from the current version, in ticks.
    Version(i8),
    Suspicion(usize, i8, u8, u32, bool),
    Claim(usize, usize, i8),
}

fn fragment() -> impl Strategy<Value = Fragment> {
    let node = 0..ZONES.len();
    prop_oneof![
        any::<u8>().prop_map(Fragment::Byte),
        (0u8..8).prop_map(Fragment::Small),
        node.clone().prop_map(Fragment::Nid),
        node.prop_map(Fragment::Tag),
        any::<i8>().prop_map(Fragment::Version),
        suspicion(),
        claim(),
    ]
}

fn suspicion() -> impl Strategy<Value = Fragment> {
    let suspicion = (0..ZONES.len(), -2i8..8, 1u8..4, 0u32..4, any::<bool>());
    suspicion.prop_map(|(node, at, level, sender, short)| {
        Fragment::Suspicion(node, at, level, sender, short)
    })
}

fn claim() -> impl Strategy<Value = Fragment> {
    (0..ZONES.len(), 0..ZONES.len(), -70i8..8)
        .prop_map(|(sender, target, at)| Fragment::Claim(sender, target, at))
}

/// Generates a section type and a body that is either random or well formed.
fn arbitrary_section() -> impl Strategy<Value = (u8, Vec<Fragment>)> {
    prop_oneof![
        (1u8..17, prop::collection::vec(fragment(), 0..12)),
        prop::collection::vec(suspicion(), 1..12).prop_map(|suspicions| (
            section::SUSPICION,
            [vec![Fragment::Version(0)], suspicions].concat()
        )),
        (Just(section::CLAIM), prop::collection::vec(claim(), 1..4)),
    ]
}

impl TestCluster {
    fn version(&self, ticks: i8) -> Version {
        let now = self.engine(0).cx.now_version(self.now);
        Version(now.0.wrapping_add_signed(i32::from(ticks)))
    }

    fn encode(&self, fragments: &[Fragment]) -> Vec<u8> {
        let mut out = Vec::new();
        let record = |i: usize| self.engine(i).record();
        for fragment in fragments {
            match *fragment {
                Fragment::Byte(b) | Fragment::Small(b) => out.push(b),
                Fragment::Nid(i) => out.extend(record(i).id.nid().to_le_bytes()),
                Fragment::Tag(i) => out.extend(tag(&record(i).salt).to_le_bytes()),
                Fragment::Version(ticks) => out.extend(self.version(ticks).0.to_le_bytes()),
                Fragment::Suspicion(i, ticks, level, sender, short) => {
                    Suspicion {
                        nid: record(i).id.nid(),
                        at: self.version(ticks),
                        level: packet::SuspicionLevel::decode(level).expect("valid level"),
                        reporter: sender,
                    }
                    .write(&mut out, self.version(0), short);
                }
                Fragment::Claim(sender, target, ticks) => {
                    out.extend(tag(&record(sender).salt).to_le_bytes());
                    out.extend([1, 0]);
                    out.extend(tag(&record(target).salt).to_le_bytes());
                    out.extend(self.version(ticks).0.to_le_bytes());
                    out.extend([64, 8, 1, 0]);
                }
            }
        }
        out
    }
}

#[test]
fn parsing_stops_when_suspicion_closes_the_link() {
    let mut cluster = TestCluster::new(&ZONES);
    let peer = cluster
        .engine(0)
        .cx
        .links
        .get(LinkId(0))
        .and_then(Link::member)
        .expect("link has a member");
    let node_index = |h| {
        (0..ZONES.len()).find(|i| {
            cluster.engine(0).cx.members.at(h).nid() == cluster.engine(*i).record().id.nid()
        })
    };
    let (peer, other) = (
        node_index(peer).expect("peer is in the cluster"),
        if node_index(peer) == Some(1) { 2 } else { 1 },
    );

    let mut sections = Vec::new();
    let suspicions = [(peer, 2, 1), (peer, 2, 2), (other, 1, 3)];
    let suspicions =
        suspicions.map(|(node, level, sender)| Fragment::Suspicion(node, 0, level, sender, true));
    let suspicions = [&[Fragment::Version(0)], &suspicions[..]].concat();
    put_section(
        &mut sections,
        section::SUSPICION,
        &cluster.encode(&suspicions),
    );

    cluster.inject(0, &sections);
    assert_eq!(
        cluster.engine(0).members_up(),
        ZONES.len() - 1,
        "two reporters are a quorum"
    );

    cluster.run(secs(3));
    assert!(cluster.is_converged(), "peer should recover");
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(128))]
    #[test]
    fn cluster_recovers_from_arbitrary_sections(
        packets in prop::collection::vec(
            (0usize..8, prop::collection::vec(arbitrary_section(), 1..5)),
            1..40,
        ),
    ) {
        let mut cluster = TestCluster::new(&ZONES);
        for (link, parts) in &packets {
            let mut sections = Vec::new();
            for (kind, fragments) in parts {
                put_section(&mut sections, *kind, &cluster.encode(fragments));
            }
            cluster.inject(*link, &sections);
            cluster.run(Duration::from_millis(50));
        }

        cluster.run(secs(12));
        prop_assert!(cluster.is_converged());
    }
}

#[test]
fn false_zone_summary_is_replaced_by_next_summary() {
    let mut cluster = TestCluster::new(&ZONES);
    // Report a zone size above `members_full`.
    let up = vec![Fragment::Byte(255); 4];
    let fragments = [
        vec![Fragment::Small(1), Fragment::Version(0)],
        up,
        vec![Fragment::Byte(0); packet::SUMMARY_BYTES - 4],
    ]
    .concat();
    let mut sections = Vec::new();
    put_section(&mut sections, section::ZONE, &cluster.encode(&fragments));

    cluster.inject(0, &sections);
    assert!(
        cluster.engine(0).is_partial(),
        "false summary should take effect"
    );

    cluster.run(secs(5));
    assert!(cluster.engines.iter().flatten().all(|e| !e.is_partial()));
    cluster.run(secs(7));
    assert!(cluster.is_converged());
}
