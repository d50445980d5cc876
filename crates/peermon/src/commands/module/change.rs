//! The commands that change a deployment.

use super::{FileArgs, list, parse_param};
use crate::Failure;
use crate::cli::NodesArg;
use crate::output::{Output, Progress};
use peermon_api::{Connection, ConnectionExt};
use peermon_model::units::parse_duration;
use peermon_modules::api::{
    DeployModule, ListModules, ModuleState, ModuleView, RemoveModule, SetModule,
};
use std::time::{Duration, Instant};

const POLL_INTERVAL: Duration = Duration::from_millis(200);

/// Sign a module and run it on a set of nodes
///
/// Replaces a module with the same name. Nodes that join or start to match get it too. Fails if a
/// node disables the module or none starts it; it stays deployed in either case.
#[derive(clap::Args, Debug)]
#[command(after_help = "\
Examples:
  peermon module add anomaly.wasm --input load.1 --param noise=0.2
  peermon module add syscalls.o --nodes db1 --param uid=1000")]
pub(super) struct DeployArgs {
    #[command(flatten)]
    file: FileArgs,
    #[command(flatten)]
    nodes: NodesArg,
    #[command(flatten)]
    wait: WaitArgs,
}

/// Change a module's parameters or nodes while it runs
///
/// The module keeps its state. It also starts again on nodes that have disabled it.
#[derive(clap::Args, Debug)]
#[command(after_help = "\
Examples:
  peermon module set anomaly threshold=4 window=300
  peermon module set syscalls --nodes 'db[1-2]'")]
pub(super) struct SetArgs {
    /// Name of the module
    name: String,
    /// New values, such as 4, 5% or 2GiB
    #[arg(value_name = "KEY=VALUE", value_parser = parse_param)]
    params: Vec<(String, f64)>,
    /// Node name, node set or group to run on from now on
    #[arg(long, short = 'w', value_name = "SET")]
    nodes: Option<String>,
    #[command(flatten)]
    wait: WaitArgs,
}

/// Stop a module on all nodes and delete it
#[derive(clap::Args, Debug)]
#[command(after_help = "Examples:\n  peermon module remove anomaly")]
pub(super) struct RemoveArgs {
    /// Name of the module
    name: String,
}

#[derive(clap::Args, Debug)]
struct WaitArgs {
    /// How long to wait for the nodes to apply the change; 0 returns at once
    #[arg(long, value_name = "DURATION", default_value = "30s", value_parser = parse_duration)]
    timeout: Duration,
}

pub(super) fn deploy(
    args: DeployArgs,
    json: bool,
    daemon: &dyn Connection,
    output: &mut Output<'_>,
) -> Result<(), Failure> {
    let request = DeployModule::new(&args.file.name(), &args.file.read()?);
    let existing = daemon.call(&ListModules { name: None })?;
    let module = daemon.call(&DeployModule {
        nodes: args.nodes.set,
        inputs: args.file.input,
        params: args.file.param.into_iter().collect(),
        ..request
    })?;
    if existing.iter().any(|old| old.name == module.name) {
        output.note_replaced(&format!("the module {} and its options", module.name))?;
    }
    report(module, &args.wait, json, daemon, output)
}

pub(super) fn set(
    args: SetArgs,
    json: bool,
    daemon: &dyn Connection,
    output: &mut Output<'_>,
) -> Result<(), Failure> {
    let module = daemon.call(&SetModule {
        name: args.name,
        nodes: args.nodes,
        params: args.params.into_iter().collect(),
    })?;
    report(module, &args.wait, json, daemon, output)
}

pub(super) fn remove(
    args: RemoveArgs,
    json: bool,
    daemon: &dyn Connection,
    output: &mut Output<'_>,
) -> Result<(), Failure> {
    let module = daemon.call(&RemoveModule { name: args.name })?;
    let text = format!("Removed the module {}.", module.name);
    output.result(json, &module, &text)
}

/// Waits until no node is pending, and prints the result.
fn report(
    mut module: ModuleView,
    args: &WaitArgs,
    json: bool,
    daemon: &dyn Connection,
    output: &mut Output<'_>,
) -> Result<(), Failure> {
    let request = ListModules {
        name: Some(module.name.clone()),
    };
    let count = |module: &ModuleView, state| {
        let instances = module.instances.iter();
        instances.filter(|instance| instance.state == state).count()
    };

    let started = Instant::now();
    let mut progress = Progress::new(!json);
    while started.elapsed() < args.timeout {
        std::thread::sleep(POLL_INTERVAL);
        module = daemon.call(&request)?.pop().unwrap_or(module);
        let pending = count(&module, ModuleState::Pending);
        let total = module.instances.len();
        progress.show(total - pending, total, "nodes", output)?;
        if pending == 0 {
            break;
        }
    }
    progress.hide(output)?;

    if json {
        output.json(&module)?;
    } else {
        list::print_details(&module, output)?;
    }
    let problem = match count(&module, ModuleState::Disabled) {
        0 if args.timeout.is_zero() || count(&module, ModuleState::Running) > 0 => return Ok(()),
        0 => "is not running on any node".into(),
        disabled => format!("was disabled on {disabled} of its nodes"),
    };
    Err(Failure::new(format!(
        "{0} is deployed, but {problem}; see `peermon module list {0}`",
        module.name
    )))
}
