//! A network card is faster than its slot.

use crate::flow::Flow;
use crate::units::bit_rate;
use crate::{Finding, Severity};

pub(super) fn check(flow: &Flow<'_>) -> Option<Finding> {
    let facts = &flow.sender.facts;
    let pcie = facts.pcie.as_ref()?;
    let link = facts.link_bits_per_second?;
    let slot = pcie.bits_per_second();
    if slot >= link {
        return None;
    }

    let limiting = [&flow.leg.tcp, &flow.leg.parallel]
        .into_iter()
        .flatten()
        .any(|transfer| transfer.bits_per_second > 0.6 * slot);
    let summary = format!(
        "{}'s PCIe slot limits its {} card to {}.",
        flow.sender.name,
        bit_rate(link),
        bit_rate(slot)
    );
    let evidence = format!(
        "The card runs at x{} and {} GT/s.",
        pcie.lanes, pcie.gigatransfers
    );
    let advice = format!(
        "Move the card to a slot with x{} and {} GT/s.",
        pcie.max_lanes, pcie.max_gigatransfers
    );
    Some(
        flow.finding(flow.sender_domain, summary)
            .undirected()
            .severity(Severity::warning_if(limiting))
            .evidence(evidence)
            .advice(advice),
    )
}
