//! The hosts of a scenario, and the faults between them.

use anyhow::Result;
use parking_lot::Mutex;
use peermon_scenario::{NodeFault, Scenario};
use peermon_testbed::{Family, Host, Testbed};

/// A host for each node, then one for the targets and Prometheus, and one for the receivers.
pub(super) struct Network<'a> {
    scenario: &'a Scenario,
    testbed: Testbed,
    /// The nftables rules that each node has.
    rules: Mutex<Vec<String>>,
}

impl<'a> Network<'a> {
    pub(super) fn new(scenario: &'a Scenario) -> Result<Network<'a>> {
        Ok(Network {
            scenario,
            testbed: Testbed::shared(scenario.nodes + 2, Family::Both)?,
            rules: vec![String::new(); scenario.nodes].into(),
        })
    }

    pub(super) fn hosts(&self) -> &[Host] {
        self.testbed.hosts()
    }

    pub(super) fn target_host(&self) -> &Host {
        &self.hosts()[self.scenario.nodes]
    }

    pub(super) fn receiver_host(&self) -> &Host {
        &self.hosts()[self.scenario.nodes + 1]
    }

    /// Puts the partitions, packet loss and hanging calls of `time` into force, and ends all others.
    pub(super) fn apply(&self, time: u32) -> Result<()> {
        for (node, current) in (1..).zip(self.rules.lock().iter_mut()) {
            let rules = self.input_rules(node, time);
            if rules != *current {
                let chain = format!("chain in {{ type filter hook input priority 0; {rules} }}");
                let script = format!("nft 'flush ruleset; table ip scenario {{ {chain}; }}'");
                self.hosts()[node - 1].shell(&script)?;
                *current = rules;
            }
        }
        Ok(())
    }

    /// Packets are dropped where they arrive, so that their sender gets no error.
    fn input_rules(&self, node: usize, time: u32) -> String {
        let scenario = self.scenario;
        let hangs = |node| scenario.has_fault(node, NodeFault::HangingCalls, time);
        let mut rules = String::new();
        for other in scenario.all_nodes().filter(|other| *other != node) {
            let address = self.hosts()[other - 1].address();
            if scenario.is_cut(other, node, time) {
                rules += &format!("ip saddr {address} drop; ");
            } else if hangs(node) || hangs(other) {
                rules += &format!("ip saddr {address} ip protocol tcp drop; ");
            }
        }
        // Each webhook request needs a handshake, because the receivers close their connections.
        if !scenario.reaches_receivers(node, time) {
            rules += &format!("ip saddr {} drop; ", self.receiver_host().address());
        }
        if !scenario.reaches_target(node, 1, time) {
            rules += &format!("ip saddr {} drop; ", self.target_host().address());
        }
        let loss = scenario.loss_percent(time);
        if loss > 0 {
            // The oracle requires that the scrapes of a healthy target succeed.
            let targets = self.target_host().address();
            rules +=
                &format!("iif != lo ip saddr != {targets} numgen random mod 100 < {loss} drop; ");
        }
        rules
    }
}
