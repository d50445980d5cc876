//! What is expected of peermon's default rules. One that is not named here must never fire.

use super::{Bounds, Expected, FAILOVER, Inputs};
use crate::NodeFault::{DiskFull, DiskHang, HangingCalls, Join, Reboot, Remove, Starve};
use crate::periods::Periods;
use crate::record::Labels;
use crate::{AlertingRule, FaultKind, Scenario, node_name};

pub(super) const TARGET_DOWN: &str = "target-down";
pub(crate) const MONITORING_PROBLEM: &str = "monitoring-problem";
pub(crate) const ALERTS_UNREACHABLE: &str = "alerts-unreachable";
/// It may be pending, but must never fire.
pub(crate) const PROBE_FAILING: &str = "probe-failing";

/// The seconds for which a starting node waits for the other members.
const BOOT_WAIT: u32 = 60;
/// The seconds for which a node reports that it has given up an episode.
const LOSS_SHOWN: u32 = 900;

pub(super) fn target_down() -> AlertingRule {
    AlertingRule {
        expr: "up == 0".into(),
        ..rule(TARGET_DOWN, 120, false)
    }
}

pub(super) fn about_nodes(scenario: &Scenario) -> Vec<(Labels, Expected<'_>)> {
    let mut all = Vec::new();
    for node in scenario.all_nodes() {
        let conditions = [
            (rule("node-down", 15, true), down(scenario, node)),
            (rule("node-stopped", 180, false), stopped(scenario, node)),
            (rule("node-overdue", 600, true), stopped(scenario, node)),
            (rule("node-isolated", 15, true), isolated(scenario, node)),
            (rule("clock-skew", 300, false), skewed(scenario, node)),
            (
                rule(ALERTS_UNREACHABLE, 30, true),
                unreachable(scenario, node),
            ),
            (
                rule(PROBE_FAILING, scenario.duration, false),
                cut_off(scenario, node),
            ),
            (rule(MONITORING_PROBLEM, 90, true), troubled(scenario, node)),
        ];
        for (rule, condition) in conditions {
            if scenario.ephemeral.contains(&node) && rule.name.starts_with("node-") {
                continue;
            }
            let labels = [
                ("alertname".into(), rule.name.clone()),
                ("instance".into(), node_name(node)),
            ];
            all.push((labels.into(), expect(scenario, rule, &condition)));
        }
    }

    let shared = rule(PROBE_FAILING, scenario.duration, false);
    let mut anywhere = cut_off(scenario, 1);
    for node in scenario.all_nodes() {
        anywhere.may = anywhere.may.or(&cut_off(scenario, node).may);
    }
    all.push((
        [("alertname".into(), shared.name.clone())].into(),
        expect(scenario, shared, &anywhere),
    ));
    all
}

fn rule(name: &str, hold: u32, is_critical: bool) -> AlertingRule {
    AlertingRule {
        name: name.into(),
        hold,
        is_critical,
        ..AlertingRule::default()
    }
}

fn expect<'a>(scenario: &Scenario, rule: AlertingRule, condition: &Bounds) -> Expected<'a> {
    let may = condition.may.widen(0, FAILOVER);
    let must = after(scenario, &condition.must, rule.hold + FAILOVER);
    Expected {
        inputs: Inputs {
            features: ["default-rule"].into(),
            ..Inputs::default()
        },
        firing: Bounds {
            must: must.clone(),
            may: after(scenario, &may, rule.hold),
        },
        active: Bounds {
            must: must.clone(),
            may,
        },
        certain: must.clone(),
        open: must.clone(),
        condition: condition.must.clone(),
        unreadable: Periods::none(scenario.duration),
        episodes: must,
        hindered: scenario.during(FaultKind::hinders_calls),
        unknown: Periods::none(scenario.duration),
        values: Vec::new(),
        rule,
    }
}

/// Returns when `condition` has held for `seconds`.
fn after(scenario: &Scenario, condition: &Periods, seconds: u32) -> Periods {
    let mut held = Periods::none(scenario.duration);
    for span in condition.spans() {
        held.insert(span.start + seconds..span.end);
    }
    held
}

fn down(scenario: &Scenario, node: usize) -> Bounds {
    let rebooting = scenario.when(|time| scenario.has_fault(node, Reboot, time));
    let mut not_member = scenario.when(|time| scenario.has_fault(node, Join, time));
    let removal = FaultKind::Node {
        node,
        fault: Remove,
    };
    let mut removed = not_member.clone();
    if let Some(fault) = scenario.faults.iter().find(|fault| fault.kind == removal) {
        not_member.insert(fault.end()..u32::MAX);
        removed = removed.or(&not_member.without(&scenario.spreading(fault.end())));
    }

    // A node that did not hear the other one leave takes it for dead.
    let disturbed = scenario
        .during(|kind| {
            kind.moves_work()
                && *kind
                    != FaultKind::Node {
                        node,
                        fault: Reboot,
                    }
        })
        .widen(1, FAILOVER);
    let mut known_to_reboot = Periods::none(scenario.duration);
    for span in rebooting
        .spans()
        .into_iter()
        .filter(|span| !disturbed.contains(span.start))
    {
        known_to_reboot.insert(span);
    }

    let silent = scenario.when(|time| {
        !scenario.is_running(node, time) || scenario.faults_at(time).any(disturbs_gossip)
    });
    // A side that has not seen it return goes on reporting it as stopped.
    let missed = missed(scenario, node);
    Bounds {
        must: missed
            .without(&held_during(&rebooting, &missed))
            .without(&not_member)
            .without(&seen_to_return(scenario, node)),
        may: silent.without(&known_to_reboot).without(&removed),
    }
}

/// Returns the rest of each partition in which `node` starts on a side that reaches the receivers. That side
/// resolves `node-down`, and is right to, although the other side still misses the node.
fn seen_to_return(scenario: &Scenario, node: usize) -> Periods {
    let stopped = scenario.when(|time| !scenario.is_running(node, time));
    let apart = scenario.when(|time| {
        scenario.faults_at(time).any(FaultKind::is_partition)
            && scenario.reaches_receivers(node, time)
    });
    held_during(&stopped, &apart).without(&stopped)
}

fn stopped(scenario: &Scenario, node: usize) -> Bounds {
    let rebooting = scenario.when(|time| scenario.has_fault(node, Reboot, time));
    let unseen = down(scenario, node).may;
    let missed = missed(scenario, node);
    Bounds {
        must: held_during(&rebooting.and(&missed).without(&unseen), &missed),
        may: held_during(&rebooting, &unseen),
    }
}

/// Returns when `node` is missed by a side that has at least half of all nodes, and that can
/// tell every receiver, or will once the stopped node is back with the receivers.
fn missed(scenario: &Scenario, node: usize) -> Periods {
    let is_missed_by = |side: Vec<usize>, time| {
        let can_send = scenario.receivers.iter().all(|receiver| {
            side.iter()
                .any(|sender| scenario.can_send(*sender, receiver, time))
        });
        let has_receivers =
            scenario.receiver_host == Some(node) && !scenario.do_receivers_run(time);
        !side.contains(&node)
            && side.len() >= scenario.nodes.div_ceil(2)
            && (can_send || has_receivers)
    };
    // One of two nodes that starts alone waits for the other, which may be booting too.
    let waiting = scenario
        .during(|kind| scenario.nodes == 2 && kind.stops_daemon() && kind.nodes() != [node])
        .widen(0, BOOT_WAIT);
    let missed = scenario.when(|time| {
        !scenario
            .faults_at(time)
            .any(|kind| kind.hinders_calls() && kind.moves_work())
            && scenario
                .all_nodes()
                .any(|other| is_missed_by(scenario.side_of(other, time), time))
    });
    missed.without(&waiting)
}

fn isolated(scenario: &Scenario, node: usize) -> Bounds {
    let is_alone = |time| {
        scenario.nodes > 1
            && (scenario.side_of(node, time) == [node] || scenario.has_fault(node, Starve, time))
    };
    optional(scenario, node, &scenario.when(is_alone))
}

fn unreachable(scenario: &Scenario, node: usize) -> Bounds {
    // Of two nodes, either can be the one whose calls hang.
    let hangs = |time| {
        let side = scenario.side_of(node, time);
        side.iter().any(|other| {
            scenario.has_fault(*other, HangingCalls, time) && (*other == node || side.len() == 2)
        })
    };
    optional(scenario, node, &scenario.when(hangs))
}

/// The probe `peers` fails while packets are lost between a node and members that it counts as running.
fn cut_off(scenario: &Scenario, node: usize) -> Bounds {
    let changes = scenario.edges(FaultKind::stops_daemon);
    optional(
        scenario,
        node,
        &changes
            .or(&scenario.during(|kind| kind.is_partition() || kind.causes_suspicion()))
            .widen(0, FAILOVER),
    )
}

fn skewed(scenario: &Scenario, node: usize) -> Bounds {
    // Of two nodes, either can be the wrong one.
    let is_skewed = |time| {
        let side = scenario.side_of(node, time);
        side.iter().any(|other| {
            scenario.clock_error(*other, time) != 0 && (*other == node || side.len() == 2)
        })
    };
    optional(scenario, node, &scenario.when(is_skewed).widen(0, 60))
}

/// A fault of a disk, of peer connections or of a receiver is a fault of monitoring. So is a target
/// that nobody may poll. The rule keeps firing for a minute, and may end two minutes late.
fn troubled(scenario: &Scenario, node: usize) -> Bounds {
    let is_trouble = |kind: &FaultKind| {
        kind.hinders_calls()
            || kind.receiver().is_some()
            || matches!(kind.node_fault(), Some(DiskFull | DiskHang))
    };
    let troubled = scenario.when(|time| {
        let side = scenario.side_of(node, time);
        let has_duties_done = scenario
            .scraped_jobs()
            .all(|job| scenario.can_record(&side, job, 1, time))
            && scenario.receivers.iter().all(|receiver| {
                side.iter()
                    .any(|sender| scenario.can_send(*sender, receiver, time))
            });
        !side.is_empty() && (!has_duties_done || scenario.faults_at(time).any(is_trouble))
    });
    let dropping = scenario.during(FaultKind::refuses_for_good);
    let troubled = troubled.or(&dropping.widen(0, LOSS_SHOWN));
    optional(scenario, node, &troubled.widen(0, 60 + 120))
}

/// Returns the bounds of an alert that `node` may raise about itself. Nobody else can end it.
fn optional(scenario: &Scenario, node: usize, condition: &Periods) -> Bounds {
    let unseen = scenario.when(|time| {
        !scenario.is_running(node, time) || scenario.faults_at(time).any(disturbs_gossip)
    });
    Bounds {
        must: Periods::none(scenario.duration),
        may: held_during(condition, &unseen),
    }
}

/// Extends each span of `condition` that ends within a span of `unseen` to the end of that.
fn held_during(condition: &Periods, unseen: &Periods) -> Periods {
    let mut held = condition.clone();
    for span in unseen.spans() {
        for ended in condition
            .spans()
            .iter()
            .filter(|ended| span.contains(&ended.end))
        {
            held.insert(ended.end..span.end);
        }
    }
    held
}

fn disturbs_gossip(kind: &FaultKind) -> bool {
    kind.is_partition() || kind.node_fault() == Some(Starve)
}
