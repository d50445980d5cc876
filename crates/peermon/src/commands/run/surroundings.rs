//! What a job takes from the shell that submits it: its directory, variables, umask and limits.

use super::{Args, environment, terminal};
use crate::Failure;
use peermon_api::BestNode;
use peermon_expr::nodeset;
use peermon_jobs::api::JobScope;
use peermon_supervisor::{Directory, Limit, Spec, Streams};
use rustix::fs::Mode;
use rustix::process::umask;
use std::hash::{BuildHasher, BuildHasherDefault, DefaultHasher, Hash};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

/// Returns what all parts of a job have in common. Call it before starting a thread.
pub(super) fn capture(args: &Args) -> Result<Spec, Failure> {
    let is_personal = args.uses_placement() || args.asks_for_one_node();
    let mask = umask(Mode::empty());
    umask(mask);
    Ok(Spec {
        command: args.command.clone(),
        directory: directory(args.chdir.as_deref())?,
        variables: environment::collect(&args.env, is_personal)?,
        umask: mask.bits(),
        limits: if is_personal {
            Limit::current()
        } else {
            Vec::new()
        },
        time_limit: args.terms().limit(),
        memory_max: args
            .query()
            .mem
            .filter(|_| args.enforce_mem)
            .map(|bytes| bytes as u64),
        ..Spec::default()
    })
}

/// Leaves the user's variables and limits out of `spec`, unless `nodes` is the one node that the user named.
/// A command for all nodes of a set or group keeps those of each node. Only the daemon can tell a group from a name.
pub(super) fn fit_to_named(
    spec: &mut Spec,
    args: &Args,
    nodes: &[BestNode],
) -> Result<(), Failure> {
    let names = args.nodes.as_deref().map(nodeset::unfold);
    let is_named = |node: &BestNode| matches!(&names, Some(Ok(all)) if *all == [&*node.name]);
    if !nodes.iter().any(is_named) {
        spec.variables = environment::collect(&args.env, false)?;
        spec.limits.clear();
    }
    Ok(())
}

/// Returns the streams of a job. Each of several nodes has its own output file, because they may share the directory.
pub(super) fn streams(args: &Args, id: &str, node: Option<&str>, has_terminal: bool) -> Streams {
    if args.detach {
        let mut file = args
            .output
            .clone()
            .unwrap_or_else(|| format!("peermon-{id}.out").into());
        if let Some(name) = node {
            file.push(format!(".{}", name.replace('/', "_")));
        }
        return Streams::File(file);
    }
    match has_terminal || args.ssh_option.iter().any(|option| option == "-tt") {
        true => Streams::Terminal(terminal::size()),
        false => Streams::Pipes,
    }
}

/// Returns the texts by which the daemon recognises jobs that would fail on a node in the same way.
pub(super) fn scope(args: &Args, spec: &Spec) -> JobScope {
    let credentials = ["SSH_AUTH_SOCK", "KRB5CCNAME"].map(std::env::var_os);
    let output = args
        .output
        .as_ref()
        .and_then(|file| Path::new(file).parent());
    JobScope {
        login: digest("login", (&args.ssh_option, args.addresses, credentials)),
        place: digest(
            "place",
            (
                &spec.directory,
                &spec.limits,
                args.detach,
                output,
                args.enforce_mem,
            ),
        ),
    }
}

fn digest(kind: &str, value: impl Hash) -> String {
    let hash = BuildHasherDefault::<DefaultHasher>::default().hash_one(value);
    format!("{kind}-{hash:016x}")
}

fn directory(chosen: Option<&Path>) -> Result<Directory, Failure> {
    let chosen = chosen.unwrap_or(Path::new(""));
    let (is_in_home, path) = match chosen.strip_prefix("~") {
        Ok(rest) => (true, rest.into()),
        Err(_) if chosen.is_absolute() => (false, chosen.into()),
        Err(_) => (false, current_directory()?.join(chosen)),
    };
    let path = PathBuf::into_os_string(path);
    Ok(Directory { is_in_home, path })
}

/// Returns the current directory as the user named it. Its real path may be one that only this
/// machine has, such as the target of an automounter's link.
fn current_directory() -> Result<PathBuf, Failure> {
    let real = std::env::current_dir().map_err(|error| {
        Failure::new(format!(
            "cannot read the current directory: {error}; change to another, or use --chdir"
        ))
    })?;
    let identity = |path: &PathBuf| path.metadata().ok().map(|found| (found.dev(), found.ino()));
    let named = std::env::var_os("PWD").map(PathBuf::from);
    let named = named.filter(|path| path.is_absolute() && identity(path) == identity(&real));
    Ok(named.unwrap_or(real))
}

/// Returns the name of the first program in a command. It has no arguments or variables, which can
/// hold secrets, and is empty if in doubt.
pub(super) fn program_name(command: &str) -> String {
    /// Commands that run the program after them, and words that say nothing about a job.
    const WRAPPERS: [&str; 5] = ["env", "exec", "nice", "nohup", "time"];
    const KEYWORDS: [&str; 6] = ["export", "for", "if", "set", "source", "while"];
    const NAME_BYTES_MAX: usize = 32;

    let mut commands = command.split("&&").map(str::trim_start);
    let first = commands.find(|text| !text.starts_with("cd "));
    let mut words = first.unwrap_or_default().split([' ', '\t', '\n', ';']);
    let word = words.find(|word| !WRAPPERS.contains(word));
    let word = word.filter(|word| !word.starts_with('-') && !KEYWORDS.contains(word));
    let path = word.filter(|word| !word.contains('='));
    let name = path.and_then(|path| path.rsplit('/').next());

    let is_safe = |byte: u8| byte.is_ascii_alphanumeric() || b"._+-".contains(&byte);
    let name = name.filter(|name| name.len() <= NAME_BYTES_MAX && name.bytes().all(is_safe));
    name.unwrap_or_default().into()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn name_has_no_arguments_or_variables() {
        for (command, name) in [
            ("./bin/solver --key secret", "solver"),
            ("cd /data && python3 train.py", "python3"),
            ("cd / && exec nohup prog", "prog"),
            ("KEY=a/secret solver", ""),
            ("'my program'", ""),
            ("", ""),
        ] {
            assert_eq!(program_name(command), name);
        }
    }
}
