//! Carries out the schedule of faults. Those of targets and receivers are in [`super::services`].

use super::clock::Clock;
use super::daemons::Daemons;
use super::observe::Incarnations;
use super::stack::Stack;
use crate::scenario::{Fault, FaultKind, Scenario};
use crate::span::Span;
use anyhow::{Context, Result};
use peermon_testbed::{Impairment, Testbed};

/// What the faults act on.
#[derive(Debug)]
pub(super) struct Injector<'a, 'b> {
    pub(super) scenario: &'a Scenario,
    pub(super) clock: &'a Clock,
    pub(super) testbed: &'a mut Testbed,
    /// The oracle, and the control if there is one.
    pub(super) stacks: &'a mut [Stack],
    /// `None` in a run of the control.
    pub(super) daemons: Option<&'a mut Daemons<'b>>,
    pub(super) incarnations: &'a Incarnations,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Phase {
    Begin,
    /// Another restart of a loop.
    Repeat,
    End,
}

impl Injector<'_, '_> {
    /// Blocks until the last fault, and returns when each was in force for the subject.
    pub(super) fn run(&mut self) -> Result<Vec<Option<Span>>> {
        let faults = &self.scenario.faults;
        let mut spans: Vec<Span> = faults.iter().map(Fault::span).collect();
        for (time, index, phase) in steps(self.scenario) {
            self.clock.sleep_until(time);
            let fault = &faults[index];
            let applied = self.apply(fault, phase);
            applied.with_context(|| format!("at {time} s: {:?}", fault.kind))?;

            // Starting and joining take time.
            if phase == Phase::End && !fault.kind.nodes().is_empty() {
                spans[index].end = self.clock.now();
            }
        }

        let mut in_force = Vec::new();
        for (fault, span) in faults.iter().zip(spans) {
            let is_for_all = fault.kind.job().is_some() && fault.kind.nodes().is_empty();
            in_force.push((is_for_all || self.daemons.is_some()).then_some(span));
        }
        Ok(in_force)
    }

    fn apply(&mut self, fault: &Fault, phase: Phase) -> Result<()> {
        if let (FaultKind::SourceRemoved { job }, Phase::Begin) = (&fault.kind, phase) {
            for stack in self.stacks.iter_mut() {
                stack.remove_target(job)?;
            }
        }

        let member = self.healthy_node();
        let Some(daemons) = self.daemons.as_deref_mut() else {
            return Ok(());
        };
        if let Some(node) = fault.kind.stopped_node() {
            return stop_or_start(daemons, self.incarnations, &fault.kind, phase, node, member);
        }

        match (&fault.kind, phase) {
            (FaultKind::SourceRemoved { job }, Phase::Begin) => daemons.remove_source(member, job),
            (FaultKind::SourceMoved { job, pollers }, Phase::Begin) => {
                let target = self.scenario.targets.iter().find(|t| t.job == *job);
                daemons.place(member, target.context("unknown job")?, pollers)
            }
            (
                FaultKind::Partition {
                    nodes,
                    cuts_receivers,
                },
                Phase::Begin,
            ) => self.partition(nodes, *cuts_receivers),
            (FaultKind::Partition { .. }, Phase::End) => self.testbed.heal(),
            _ => Ok(()),
        }
    }

    /// Returns a node that has no fault at about this time, on which to run commands.
    fn healthy_node(&self) -> usize {
        let now = Span::at(self.clock.now()).widen(3.0, 3.0);
        let mut nodes = Vec::from_iter(1..=self.scenario.nodes);
        for fault in &self.scenario.faults {
            if fault.kind.job().is_none() && fault.span().overlaps(now) {
                nodes.retain(|node| !fault.kind.nodes().contains(node));
            }
        }
        nodes.first().copied().unwrap_or(1)
    }

    fn partition(&mut self, minority: &[usize], cuts_receivers: bool) -> Result<()> {
        let minority: Vec<usize> = minority.iter().map(|node| node - 1).collect();
        let mut others = Vec::from_iter(0..self.scenario.nodes);
        others.retain(|host| !minority.contains(host));
        if cuts_receivers {
            others.push(super::receiver_host(self.scenario));
        }

        for (hosts, blocked) in [(&minority, &others), (&others, &minority)] {
            for host in hosts {
                let impairment = Impairment {
                    drop_from: blocked.clone(),
                    ..Impairment::default()
                };
                self.testbed.impair(*host, impairment)?;
            }
        }
        Ok(())
    }
}

fn stop_or_start(
    daemons: &mut Daemons<'_>,
    incarnations: &Incarnations,
    kind: &FaultKind,
    phase: Phase,
    node: usize,
    member: usize,
) -> Result<()> {
    let is_loop = matches!(kind, FaultKind::RestartLoop { .. });
    if phase != Phase::End {
        incarnations.stopping(node);
        match kind {
            FaultKind::Restart { .. } => daemons.stop(node)?,
            _ => daemons.kill(node)?,
        }
    }

    // A loop starts its node after each kill, and other faults at their end.
    if is_loop != (phase == Phase::End) {
        match kind {
            FaultKind::Reinstall { .. } => daemons.reinstall(node, member)?,
            _ => daemons.restart(node)?,
        }
        incarnations.started(node);
    }
    Ok(())
}

/// Returns the time, the index of the fault and the phase of each step, in order.
fn steps(scenario: &Scenario) -> Vec<(f64, usize, Phase)> {
    let mut steps = Vec::new();
    for (index, fault) in scenario.faults.iter().enumerate() {
        steps.push((fault.at, index, Phase::Begin));
        if let FaultKind::RestartLoop { period, .. } = fault.kind {
            let times = (1..).map(|count| fault.at + f64::from(count) * period);
            let times = times.take_while(|time| *time < fault.span().end);
            steps.extend(times.map(|time| (time, index, Phase::Repeat)));
        }
        steps.push((fault.span().end, index, Phase::End));
    }

    steps.retain(|(time, ..)| *time < f64::from(scenario.duration));
    steps.sort_by(|a, b| a.0.total_cmp(&b.0));
    steps
}
