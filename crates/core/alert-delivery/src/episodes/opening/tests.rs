use super::*;
use crate::testing::{ALERT, Site, fired};

/// Follows an alert about members on `n1`, in steps of 5 s.
///
/// In `alert`, `#` fires, `h` is held by a gap, `R` is resolved and `.` is not evaluated. In `network`, `m` is a minority.
/// Returns the state of the latest episode after each step: `O` open, `P` provisional, in lower case if it is unobserved,
/// `E` ended, and `.` if there is none.
fn states(alert: &str, network: &str) -> String {
    let mut site = Site::of(1);
    let mut log = site.log(&[]);
    let mut opener = Opener::default();
    let firing = fired(1, 0).alert;
    let rule = CompiledRule::internal(ALERT, "peermon_member_state == 1".into());
    let states = alert.chars().zip(network.chars()).map(|(symbol, network)| {
        site.seconds += 5;
        site.set_minority(network == 'm');
        let view = site.view();
        opener.pass += 1;
        match symbol {
            '#' | 'h' => {
                let is_observed = symbol == '#';
                let candidate = Candidate {
                    firing: Firing {
                        alert: &firing,
                        member: None,
                        active_for: is_observed.then_some(Duration::ZERO),
                        is_observed,
                        can_move: false,
                    },
                    rule: Some(&rule),
                    is_posted: false,
                };
                opener.follow(&view, &candidate, true, &mut log);
            }
            'R' => {
                let resolved = Arc::new(Alert {
                    state: AlertState::Resolved,
                    ..Alert::clone(&firing)
                });
                let changes = std::iter::once(resolved.into());
                opener.end(&view, changes, &BTreeMap::new(), |_, _| false, &mut log);
            }
            _ => {}
        }
        opener.review(&view, &mut log, &mut Vec::new());
        log.episodes().last().map_or('.', state)
    });
    states.collect()
}

fn state(episode: &Episode) -> char {
    match (episode.is_provisional(), episode.is_observed) {
        _ if !episode.is_open() => 'E',
        (true, true) => 'P',
        (true, false) => 'p',
        (false, true) => 'O',
        (false, false) => 'o',
    }
}

#[test]
fn only_a_resolution_ends_an_episode() {
    assert_eq!(states(".##R.#", "......"), ".OOEEO");
    assert_eq!(states("#hh#..#R", "........"), "OooOooOE");
    assert_eq!(states("hh#", "..."), "..O");
}

#[test]
fn episode_of_a_minority_is_provisional_until_it_outlasts_the_reunion() {
    assert_eq!(states("##########", "mmmmmmmmmm"), "PPPPPPPPPP");
    assert_eq!(states("########", "mm......"), "PPPPPPOO");
    assert_eq!(states("###R", "mm.."), "PPPE");
}

#[test]
fn confirmation_starts_again_after_a_gap_or_another_partition() {
    assert_eq!(states("###h######", "m........."), "PPPpPPPPOO");
    assert_eq!(states("##########", "m..m......"), "PPPPPPPPOO");
}

#[test]
fn episode_from_just_before_the_minority_is_provisional_too() {
    assert_eq!(states("###", ".mm"), "OPP");
    assert_eq!(states("#####", "...mm"), "OOOOO");
}
