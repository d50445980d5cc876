//! Removes a deployment, after saying what that deletes.

use super::Machines;
use super::fleet::Fleet;
use super::protocol::{Belongings, Request};
use crate::Failure;
use crate::output::{Output, sanitise};
use peermon_expr::nodeset::fold;
use std::collections::BTreeSet;
use std::io::{self, IsTerminal};

pub(super) fn run(
    args: &Machines,
    is_confirmed: bool,
    json: bool,
    output: &mut Output<'_>,
) -> Result<(), Failure> {
    let mut fleet = Fleet::connect(args, output)?;
    fleet.each("machines examined", output, |machine| {
        let found: Belongings = machine.session().call(&Request::Survey)?;
        if found.needs_root && found.items.is_empty() && !machine.is_guest {
            return Err("it runs the system service; add --sudo".into());
        }
        machine.is_out = found.items.is_empty() || (machine.is_guest && !found.is_guest);
        match machine.is_out {
            true if machine.is_guest => {}
            true => machine.result = "nothing to remove".into(),
            false => (machine.notes, machine.member) = (found.items, found.member),
        }
        Ok(())
    })?;

    let members = Vec::from_iter(fleet.active().filter_map(|one| one.member.clone()));
    let leaving = BTreeSet::from_iter(members.iter().map(|member| &member.name));
    let stays = members
        .iter()
        .flat_map(|member| &member.alive)
        .any(|name| !leaving.contains(name));
    // This machine's listener goes with the last node.
    for guest in fleet.active().filter(|one| one.is_guest && stays) {
        guest.is_out = true;
        guest.notes.clear();
    }

    if fleet.active().next().is_some() {
        output.hint("This will stop the daemons, and delete:")?;
        for machine in fleet.active() {
            output.hint(&format!("{}:", machine.name))?;
            for item in std::mem::take(&mut machine.notes) {
                output.hint(&format!("  {}", sanitise(&item)))?;
            }
        }
        if !is_confirmed {
            confirm(output)?;
        }
    }
    fleet.each("machines cleared", output, |machine| {
        machine.session().call::<()>(&Request::Remove)?;
        machine.result = "removed".into();
        Ok(())
    })?;
    fleet.print(json, output)?;
    let removed = fleet
        .active()
        .filter_map(|one| Some(one.member.as_ref()?.name.as_str()));
    let names = fold(removed).text;
    if stays && !names.is_empty() {
        output.hint(&format!(
            "The remaining nodes list them, and raise an alert, until you run `peermon nodes remove '{names}'`."
        ))?;
    }
    fleet.verdict()
}

fn confirm(output: &mut Output<'_>) -> Result<(), Failure> {
    if !io::stdin().is_terminal() {
        return Err(Failure::new("nothing was deleted; add --yes to go ahead"));
    }
    write!(output.hints, "Delete all this? [y/N] ")?;
    output.hints.flush()?;
    let answer = io::stdin().lines().next().transpose()?.unwrap_or_default();
    match &*answer.trim().to_lowercase() {
        "y" | "yes" => Ok(()),
        _ => Err(Failure::new("nothing was deleted")),
    }
}
