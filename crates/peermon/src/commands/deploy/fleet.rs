//! The machines of one command, and what has happened to each.

use super::Machines;
use super::is_plain;
use super::protocol::{Hello, Member};
use super::session::{Session, Source};
use crate::Failure;
use crate::output::{Output, Progress, sanitise};
use peermon_expr::nodeset::{fold, unfold};
use serde::Serialize;
use std::sync::{Mutex, PoisonError, mpsc};

/// Each needs three descriptors until the command ends.
const MACHINES_MAX: usize = 256;
/// A jump host's sshd turns away more logins at once.
const WORKERS: usize = 10;

#[derive(Default, Serialize)]
pub(super) struct Machine {
    #[serde(rename = "machine")]
    pub(super) name: String,
    /// What has been done, in words. It is empty until then.
    pub(super) result: String,
    pub(super) problems: Vec<String>,
    pub(super) notes: Vec<String>,
    /// Whether it is the caller's machine, and was not named.
    #[serde(skip)]
    pub(super) is_guest: bool,
    #[serde(skip)]
    pub(super) is_here: bool,
    /// Whether it takes no part in the remaining steps.
    #[serde(skip)]
    pub(super) is_out: bool,
    #[serde(skip)]
    pub(super) hello: Hello,
    #[serde(skip)]
    pub(super) member: Option<Member>,
    #[serde(skip)]
    session: Option<Session>,
}

pub(super) struct Fleet(pub(super) Vec<Machine>);

impl Machine {
    pub(super) fn session(&mut self) -> &mut Session {
        self.session
            .as_mut()
            .expect("a machine without a session is out")
    }

    pub(super) fn fail(&mut self, reason: String) {
        self.is_out = true;
        self.problems.push(reason);
    }

    fn connect(&mut self, source: &Source) -> Result<(), String> {
        let host = (!self.is_here).then_some(&*self.name);
        self.hello = self
            .session
            .insert(Session::open(host, source)?)
            .greet(source)?;
        Ok(())
    }
}

impl Fleet {
    /// Logs in to the machines. The caller's own is the last, as a guest, unless it is named or unwanted.
    pub(super) fn connect(args: &Machines, output: &mut Output<'_>) -> Result<Fleet, Failure> {
        let here = super::host::hello();
        let machine = |name: String| Machine {
            // Options may name another user.
            is_here: name == here.host_name && args.ssh_option.is_empty(),
            name,
            ..Machine::default()
        };
        let mut fleet = Fleet(names(&args.names)?.into_iter().map(machine).collect());
        let source = Source::new(&args.ssh_option, args.sudo)
            .map_err(|error| Failure::new(format!("cannot read this program: {error}")))?;
        fleet.each("machines reached", output, |machine| {
            machine.connect(&source)
        })?;
        fleet.leave_out_repeats();
        for machine in &mut fleet.0 {
            machine.is_here = (&machine.hello.host_name, &machine.hello.boot_id)
                == (&here.host_name, &here.boot_id);
        }

        let is_like_here =
            |machine: &Machine| !machine.is_out && machine.hello.is_root == here.is_root;
        if !args.not_here
            && fleet.0.iter().any(is_like_here)
            && !fleet.0.iter().any(|machine| machine.is_here)
        {
            let guest = fleet.0.push_mut(Machine {
                name: here.host_name,
                is_guest: true,
                is_here: true,
                ..Machine::default()
            });
            if let Err(reason) = guest.connect(&source) {
                guest.fail(reason);
            }
        }
        Ok(fleet)
    }

    pub(super) fn active(&mut self) -> impl Iterator<Item = &mut Machine> + Send {
        self.0.iter_mut().filter(|machine| !machine.is_out)
    }

    /// Takes a step on all machines that are not out. Those on which it fails are out.
    pub(super) fn each(
        &mut self,
        label: &str,
        output: &mut Output<'_>,
        step: impl Fn(&mut Machine) -> Result<(), String> + Sync,
    ) -> Result<(), Failure> {
        let total = self.active().count();
        let queue = Mutex::new(self.active());
        let next = || queue.lock().unwrap_or_else(PoisonError::into_inner).next();
        let (sender, finished) = mpsc::channel();
        let mut progress = Progress::new(true);
        progress.show(0, total, label, output)?;
        std::thread::scope(|scope| {
            for sender in std::iter::repeat_n(sender, WORKERS) {
                let (next, step) = (&next, &step);
                scope.spawn(move || {
                    while let Some(machine) = next() {
                        if let Err(reason) = step(machine) {
                            machine.fail(reason);
                        }
                        sender.send(()).ok();
                    }
                });
            }
            (1..)
                .zip(finished)
                .try_for_each(|(done, ())| progress.show(done, total, label, output))
        })
    }

    /// Prints what has happened. Machines with the same outcome share a line.
    pub(super) fn print(&self, json: bool, output: &mut Output<'_>) -> Result<(), Failure> {
        if json {
            return output.json(&self.0);
        }
        let results = self.0.iter().filter(|one| !one.result.is_empty());
        let results = results.map(|one| (one, &one.result));
        let notes = self
            .0
            .iter()
            .flat_map(|one| one.notes.iter().map(move |text| (one, text)));
        let problems = self
            .0
            .iter()
            .flat_map(|one| one.problems.iter().map(move |text| (one, text)));
        let mut lines = Vec::<(&String, Vec<&str>)>::new();
        for (machine, text) in results.chain(notes).chain(problems) {
            match lines.iter_mut().find(|(known, _)| *known == text) {
                Some((_, names)) => names.push(&machine.name),
                None => lines.push((text, vec![&machine.name])),
            }
        }
        for (text, names) in lines {
            let text = Vec::from_iter(text.lines().map(sanitise)).join("\n");
            output.line(&format!("{}: {text}", fold(names).text))?;
        }
        Ok(())
    }

    /// Fails if a machine that was named has a problem.
    pub(super) fn verdict(&self) -> Result<(), Failure> {
        let failed = self
            .0
            .iter()
            .filter(|one| !one.is_guest && !one.problems.is_empty());
        match Vec::from_iter(failed.map(|one| &*one.name)) {
            names if names.is_empty() => Ok(()),
            names => Err(Failure::new(format!(
                "there are problems with {}; fix them, and run the command again",
                fold(names).text
            ))),
        }
    }

    fn leave_out_repeats(&mut self) {
        let mut seen = Vec::<(String, Hello)>::new();
        for machine in self.active() {
            match seen
                .iter()
                .find(|(_, hello)| hello.host_name == machine.hello.host_name)
            {
                Some((name, hello)) if *hello == machine.hello => {
                    machine.is_out = true;
                    machine.result = format!("the same machine as {name}");
                }
                Some((name, hello)) => machine.fail(format!(
                    "its host name is {}, like that of {name}; give each machine its own",
                    hello.host_name
                )),
                None => seen.push((machine.name.clone(), machine.hello.clone())),
            }
        }
    }
}

impl Drop for Fleet {
    fn drop(&mut self) {
        self.0
            .iter_mut()
            .flat_map(|machine| &mut machine.session)
            .for_each(Session::close);
    }
}

fn names(sets: &[String]) -> Result<Vec<String>, Failure> {
    let mut names = Vec::new();
    for set in sets {
        let (user, hosts) = match set.split_once('@') {
            Some((user, hosts)) if is_plain(user) => (format!("{user}@"), hosts),
            _ => (String::new(), &**set),
        };
        let hosts = unfold(hosts)
            .map_err(|error| Failure::new(format!("invalid machines {set:?}: {error}")))?;
        for host in hosts {
            if !is_plain(&host) {
                return Err(Failure::new(format!("{host:?} is not a host name")));
            }
            let name = format!("{user}{host}");
            if !names.contains(&name) {
                names.push(name);
            }
            if names.len() > MACHINES_MAX {
                return Err(Failure::new(format!(
                    "one command takes at most {MACHINES_MAX} machines; run it again for more"
                )));
            }
        }
    }
    match names.is_empty() {
        true => Err(Failure::new("no machine is named")),
        false => Ok(names),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sets_become_host_names_and_never_options() {
        let parse = |sets: &str| names(&Vec::from_iter(sets.split(' ').map(String::from))).ok();
        assert_eq!(
            parse("b[1-2] b1 root@a").expect("valid"),
            ["b1", "b2", "root@a"]
        );
        for invalid in ["-oProxyCommand=x", "-F@a", "a;b", "n[1-257]", "a!a", "n[1-"] {
            assert_eq!(parse(invalid), None, "{invalid}");
        }
    }
}
