//! Starts the daemons, and makes one cluster of them.

use super::Machines;
use super::fleet::{Fleet, Machine};
use super::protocol::{Belongings, Change, Installed, Member, Request};
use crate::Failure;
use crate::output::{Output, sanitise};
use peermon_admin::api::NewInvitation;
use peermon_api::{ConnectionExt, NodesQuery};
use peermon_expr::nodeset::fold;
use std::cmp::Reverse;
use std::collections::BTreeSet;
use std::sync::{Mutex, PoisonError};
use std::time::{Duration, Instant};

/// The time for the news of the last member to reach the first.
const GOSSIP_TIMEOUT: Duration = Duration::from_secs(10);
/// The machines that try to connect to each one.
const WITNESSES: usize = 2;
const WEB_PORT: u16 = 19811;

pub(super) fn run(args: &Machines, json: bool, output: &mut Output<'_>) -> Result<(), Failure> {
    let mut fleet = Fleet::connect(args, output)?;
    fleet.each("daemons started", output, install)?;
    check_ports(&mut fleet, output)?;

    let inviter = choose_inviter(&mut fleet, args);
    let nodes = inviter.and_then(|index| {
        index
            .map(|index| join(&mut fleet, index, output))
            .transpose()
    });
    dismiss_failed_guest(&mut fleet);
    fleet.print(json, output)?;
    if let Some((inviter, nodes)) = nodes?.filter(|_| !json) {
        output.line("")?;
        output.line(&sanitise(&nodes))?;
        print_next_steps(&mut fleet, &inviter, output)?;
    }
    fleet.verdict()
}

fn install(machine: &mut Machine) -> Result<(), String> {
    let is_guest = machine.is_guest;
    let installed: Installed = machine.session().call(&Request::Install { is_guest })?;
    let only_listens = installed.member.addresses.is_empty();
    machine.result = match installed.change {
        Change::Installed if only_listens => {
            "installed a node that only listens, so that commands work here"
        }
        Change::Installed => "installed",
        Change::Upgraded => "upgraded",
        Change::Unchanged if is_guest => "",
        Change::Unchanged => "unchanged",
    }
    .into();
    machine.problems.extend(installed.problem);
    machine.notes.extend(installed.note);
    machine.member = Some(installed.member);
    Ok(())
}

fn member(machine: &Machine) -> &Member {
    machine
        .member
        .as_ref()
        .expect("a machine without a daemon is out")
}

/// Has each machine tried by those before it in a ring. One with a closed port can still join, like one behind NAT.
fn check_ports(fleet: &mut Fleet, output: &mut Output<'_>) -> Result<(), Failure> {
    let ring = Vec::from_iter(
        fleet
            .active()
            .filter(|one| !one.is_guest)
            .map(|one| member(one).clone()),
    );
    if ring.len() < 2 {
        return Ok(());
    }
    let open = Mutex::new(BTreeSet::new());
    fleet.each("ports checked", output, |machine| {
        let own = member(machine).id;
        let following = ring
            .iter()
            .chain(&ring)
            .skip_while(|other| other.id != own)
            .skip(1);
        for other in following
            .take_while(|other| other.id != own)
            .take(WITNESSES)
        {
            if machine
                .session()
                .call(&Request::Reach(other.addresses.clone()))?
            {
                open.lock()
                    .unwrap_or_else(PoisonError::into_inner)
                    .insert(other.id);
            }
        }
        Ok(())
    })?;

    let open = open.into_inner().unwrap_or_else(PoisonError::into_inner);
    for machine in fleet
        .active()
        .filter(|one| !one.is_guest && !open.contains(&member(one).id))
    {
        if let Some(port) = member(machine)
            .addresses
            .first()
            .map(std::net::SocketAddr::port)
        {
            let problem = format!(
                "other machines cannot connect to its port {port}; open it for TCP and UDP"
            );
            machine.problems.push(problem);
        }
    }
    Ok(())
}

/// Returns a member of the largest existing cluster, or else the first sound machine.
fn choose_inviter(fleet: &mut Fleet, args: &Machines) -> Result<Option<usize>, Failure> {
    let size = fleet.active().map(|one| member(one).peers.len()).max();
    let has_guest = fleet.active().any(|one| one.is_here);
    let Some(size) = size.filter(|_| fleet.active().any(|one| !one.is_guest)) else {
        return Ok(None);
    };
    if size == 0 && !has_guest && !args.not_here && is_in_cluster_here() {
        return Err(Failure::new(
            "this machine is in a cluster, for which you cannot invite; name one of its administrator nodes \
             too, or add --not-here to start another cluster",
        ));
    }

    let candidates = fleet
        .0
        .iter()
        .enumerate()
        .filter(|(_, one)| !one.is_out && member(one).is_admin);
    let candidates = candidates.filter(|(_, one)| match member(one).peers.is_empty() {
        true => size == 0 && !one.is_guest,
        false => true,
    });
    let rank = |one: &Machine| {
        (
            !one.problems.is_empty(),
            one.is_guest,
            Reverse(member(one).peers.len()),
            !member(one).is_root,
        )
    };
    match candidates.min_by_key(|(_, one)| rank(one)) {
        Some((index, _)) => Ok(Some(index)),
        // An upgrade needs no invitation.
        None if fleet
            .0
            .iter()
            .all(|one| one.is_out || !member(one).peers.is_empty()) =>
        {
            Ok(fleet.0.iter().position(|one| !one.is_out))
        }
        None => Err(Failure::new(
            "none of these machines may invite to their cluster; name one of its administrator nodes too",
        )),
    }
}

fn is_in_cluster_here() -> bool {
    let daemon = crate::connect::connect_if_running(&crate::cli::ConnectArgs::default());
    let nodes = daemon
        .ok()
        .flatten()
        .and_then(|daemon| daemon.call(&NodesQuery::default()).ok());
    nodes.is_some_and(|nodes| nodes.iter().any(|node| !node.this))
}

/// Joins all machines to the cluster of the one at `index`. Returns the name of a machine in it, and a sentence about it.
fn join(
    fleet: &mut Fleet,
    index: usize,
    output: &mut Output<'_>,
) -> Result<(String, String), Failure> {
    let (name, inviter) = (fleet.0[index].name.clone(), member(&fleet.0[index]).clone());
    let failure = |reason: String| Failure::new(format!("{name}: {}", sanitise(&reason)));
    let is_outside =
        |one: &Machine| member(one).id != inviter.id && !inviter.peers.contains(&member(one).id);
    for machine in fleet
        .active()
        .filter(|one| is_outside(one) && !member(one).peers.is_empty())
    {
        machine.fail(format!(
            "it is in another cluster than {name}; `peermon deploy remove` takes it out"
        ));
    }

    if fleet.active().any(|one| is_outside(one)) {
        // A user's daemons all trust that user's account. Most of them can then admit further machines.
        let mut arguments = vec!["invite", "--reusable", "--ttl=15m", "--json"];
        arguments.extend((inviter.is_root && !fleet.0[index].hello.is_root).then_some("--admin"));
        let json = fleet.0[index]
            .session()
            .run(&arguments, "")
            .map_err(failure)?;
        let invitation: NewInvitation =
            serde_json::from_str(&json).map_err(|error| failure(error.to_string()))?;
        let token = invitation.token.unwrap_or_default();
        fleet.each("machines joined", output, |machine| {
            match is_outside(machine) {
                true => machine.session().run(&["join", "-"], &token).map(drop),
                false => Ok(()),
            }
        })?;
        let revocation = ["invite", "remove", &invitation.id];
        fleet.0[index]
            .session()
            .run(&revocation, "")
            .map_err(failure)?;
    }

    let deadline = Instant::now() + GOSSIP_TIMEOUT;
    let alive = loop {
        let seen: Belongings = fleet.0[index]
            .session()
            .call(&Request::Survey)
            .map_err(failure)?;
        let alive = seen.member.map(|member| member.alive).unwrap_or_default();
        let is_missing = |one: &&mut Machine| {
            !member(one).addresses.is_empty() && !alive.contains(&member(one).name)
        };
        let missing = Vec::from_iter(fleet.active().filter(is_missing));
        if missing.is_empty() || Instant::now() > deadline {
            for machine in missing {
                machine.problems.push(format!(
                    "{name} does not hear it; check that UDP passes between them"
                ));
            }
            break alive;
        }
        std::thread::sleep(Duration::from_millis(250));
    };
    let named = fleet
        .active()
        .filter(|one| !one.is_guest)
        .min_by_key(|one| !one.problems.is_empty());
    let cluster = if inviter.peers.is_empty() {
        "The new cluster"
    } else {
        "The cluster"
    };
    let nodes = fold(alive.iter().map(String::as_str)).text;
    let plural = if alive.len() == 1 { "" } else { "s" };
    let sentence = format!("{cluster} has {} live node{plural}: {nodes}", alive.len());
    Ok((named.map_or(name.clone(), |one| one.name.clone()), sentence))
}

/// A laptop may reach the machines only with ssh. It then keeps nothing that nobody has asked for.
fn dismiss_failed_guest(fleet: &mut Fleet) {
    for guest in fleet.0.iter_mut().filter(|one| one.is_guest && one.is_out) {
        if guest.result.starts_with("installed")
            && guest.session().call::<()>(&Request::Remove).is_ok()
        {
            guest.result.clear();
        }
        let reason = guest.problems.pop().unwrap_or_default();
        let reason = reason.lines().next().unwrap_or_default();
        guest.problems.clear();
        guest.notes = vec![format!("this machine has no node of the cluster: {reason}")];
    }
}

fn print_next_steps(
    fleet: &mut Fleet,
    inviter: &str,
    output: &mut Output<'_>,
) -> Result<(), Failure> {
    let url = format!("http://localhost:{WEB_PORT}/");
    let is_root = fleet.active().any(|one| one.hello.is_root);
    output.line(&format!(
        "Web UI: run `ssh -N -L {WEB_PORT}:localhost:{WEB_PORT} {inviter}` on your laptop, and open {url}"
    ))?;
    output.line(&match (fleet.active().any(|one| one.is_here), is_root) {
        (true, _) => {
            "Commands work here and on the machines. Try `peermon top` or `peermon gpus`.".into()
        }
        (false, true) => {
            format!("Commands work on the machines. Try `ssh -t {inviter} peermon top`.")
        }
        (false, false) => {
            format!("Commands work on the machines. Try `ssh -t {inviter} .local/bin/peermon top`.")
        }
    })?;
    match peermon_client::trust::user_name(rustix::process::geteuid().as_raw()).filter(|_| !is_root)
    {
        Some(user) => output.line(&format!(
            "Colleagues can use the cluster after `peermon deploy trust {user}`."
        )),
        None => Ok(()),
    }
}
