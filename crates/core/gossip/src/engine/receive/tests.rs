//! Members who send nonsense: sections that only a holder of the key can send, of pieces that mean something.

use crate::Version;
use crate::engine::members::tag;
use crate::engine::testing::{Scene, s};
use crate::wire::Reader;
use crate::wire::packet::{self, Alarm, put_section, section};
use proptest::prelude::*;
use std::time::Duration;

/// Four nodes of one zone and two of another.
const ZONES: [&str; 6] = ["a", "a", "a", "a", "b", "b"];

impl Scene {
    /// The first node hears this from its neighbours.
    fn say(&mut self, link: usize, sections: &[u8]) {
        let (now, engine) = (self.now, self.at(0));
        let links: Vec<usize> = engine.link_indices().collect();
        // all may have been accused in the same moment
        if let Some(l) = links.get(link % links.len().max(1)) {
            // who sends nonsense is heard no further in that packet
            let _malformed = engine.sections(now, *l, engine.now_version(now), Reader(sections));
        }
    }
}

/// Pieces of sections.
#[derive(Clone, Debug)]
enum Piece {
    Byte(u8),
    Small(u8),
    Nid(usize),
    Tag(usize),
    /// So many ticks from now.
    Version(i8),
    Alarm(usize, i8, u8, u32, bool),
    Claim(usize, usize, i8),
}

fn piece() -> impl Strategy<Value = Piece> {
    let who = 0..ZONES.len();
    prop_oneof![
        any::<u8>().prop_map(Piece::Byte),
        (0u8..8).prop_map(Piece::Small),
        who.clone().prop_map(Piece::Nid),
        who.prop_map(Piece::Tag),
        any::<i8>().prop_map(Piece::Version),
        alarm(),
        claim(),
    ]
}

fn alarm() -> impl Strategy<Value = Piece> {
    let alarm = (0..ZONES.len(), -2i8..8, 1u8..4, 0u32..4, any::<bool>());
    alarm.prop_map(|(who, at, phase, by, short)| Piece::Alarm(who, at, phase, by, short))
}

fn claim() -> impl Strategy<Value = Piece> {
    (0..ZONES.len(), 0..ZONES.len(), -70i8..8).prop_map(|(by, of, at)| Piece::Claim(by, of, at))
}

/// A section's number and what is in it: anything, or what is made to be understood.
fn part() -> impl Strategy<Value = (u8, Vec<Piece>)> {
    prop_oneof![
        (1u8..17, prop::collection::vec(piece(), 0..12)),
        prop::collection::vec(alarm(), 1..12).prop_map(|alarms| (section::ALARM, [vec![Piece::Version(0)], alarms].concat())),
        (Just(section::CLAIM), prop::collection::vec(claim(), 1..4)),
    ]
}

impl Scene {
    fn version(&self, ticks: i8) -> Version {
        let now = self.engine(0).now_version(self.now);
        Version(now.0.wrapping_add_signed(i32::from(ticks)))
    }

    fn write(&self, pieces: &[Piece]) -> Vec<u8> {
        let (mut out, record) = (Vec::new(), |i: usize| self.engine(i).record());
        for piece in pieces {
            match *piece {
                Piece::Byte(b) | Piece::Small(b) => out.push(b),
                Piece::Nid(i) => out.extend(record(i).id.nid().to_le_bytes()),
                Piece::Tag(i) => out.extend(tag(&record(i).salt).to_le_bytes()),
                Piece::Version(ticks) => out.extend(self.version(ticks).0.to_le_bytes()),
                Piece::Alarm(i, ticks, phase, by, short) => {
                    Alarm { nid: record(i).id.nid(), at: self.version(ticks), phase, by }.write(&mut out, self.version(0), short);
                }
                Piece::Claim(by, of, ticks) => {
                    out.extend(tag(&record(by).salt).to_le_bytes());
                    out.extend([1, 0]);
                    out.extend(tag(&record(of).salt).to_le_bytes());
                    out.extend(self.version(ticks).0.to_le_bytes());
                    out.extend([64, 8, 1, 0]);
                }
            }
        }
        out
    }
}

#[test]
fn a_peer_that_accuses_itself_and_then_somebody_else_is_heard_no_further() {
    let mut scene = Scene::new(&ZONES);
    let peer = scene.engine(0).links[0].as_ref().and_then(|l| l.member).expect("a member");
    let who = |h| (0..ZONES.len()).find(|i| scene.engine(0).members.at(h).nid() == scene.engine(*i).record().id.nid());
    let (peer, other) = (who(peer).expect("one of them"), if who(peer) == Some(1) { 2 } else { 1 });
    let mut sections = Vec::new();
    let alarms = [(peer, 2, 1), (peer, 2, 2), (other, 1, 3)];
    let alarms = alarms.map(|(who, phase, by)| Piece::Alarm(who, 0, phase, by, true));
    let alarms = [&[Piece::Version(0)], &alarms[..]].concat();
    put_section(&mut sections, section::ALARM, &scene.write(&alarms));
    scene.say(0, &sections);
    assert_eq!(scene.engine(0).members_up(), ZONES.len() - 1, "two accusers are enough");
    scene.run(s(3));
    assert!(scene.all_know_all(), "it lives");
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(128))]
    #[test]
    fn nonsense_of_members_panics_nobody_and_lasts_for_moments(
        said in prop::collection::vec((0usize..8, prop::collection::vec(part(), 1..5)), 1..40),
    ) {
        let mut scene = Scene::new(&ZONES);
        for (link, parts) in &said {
            let mut sections = Vec::new();
            for (kind, pieces) in parts {
                // a key made up by a member would be taken, and all would have it before long
                if *kind != section::KEY {
                    put_section(&mut sections, *kind, &scene.write(pieces));
                }
            }
            scene.say(*link, &sections);
            scene.run(Duration::from_millis(50));
        }
        scene.run(s(12));
        prop_assert!(scene.all_know_all());
    }
}

#[test]
fn a_made_up_summary_of_a_zone_lasts_until_its_speaker_tells_another() {
    let mut scene = Scene::new(&ZONES);
    // the sender's own zone is larger than all that are told of whole
    let up = vec![Piece::Byte(255); 4];
    let pieces = [vec![Piece::Small(1), Piece::Version(0)], up, vec![Piece::Byte(0); packet::SUMMARY_BYTES - 4]].concat();
    let mut sections = Vec::new();
    put_section(&mut sections, section::ZONE, &scene.write(&pieces));
    scene.say(0, &sections);
    assert!(scene.engine(0).is_partial(), "it is believed");
    scene.run(s(5));
    assert!(scene.engines.iter().flatten().all(|e| !e.is_partial()));
    scene.run(s(7));
    assert!(scene.all_know_all());
}
