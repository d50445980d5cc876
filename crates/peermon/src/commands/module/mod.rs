//! `peermon module`: WebAssembly and eBPF modules.

mod change;
mod list;
mod test;

use crate::Failure;
use crate::cli::ConnectArgs;
use crate::connect::connect;
use crate::output::Output;
use peermon_modules::FILE_BYTES_MAX;
use std::io::Read;
use std::path::PathBuf;

/// Test, add and remove WebAssembly and eBPF modules
///
/// A WebAssembly module reads samples in a sandbox and emits metrics and events. An eBPF module
/// traces the kernel, on nodes that allow it.
#[derive(clap::Args, Debug)]
#[command(after_help = "\
Examples:
  peermon module test anomaly.wasm --input load.1
  peermon module add anomaly.wasm --nodes 'n[1-8]'
  peermon watch module.anomaly.score
  peermon module set anomaly threshold=4
  peermon module remove anomaly")]
pub(crate) struct Args {
    #[command(subcommand)]
    action: Option<Action>,
    /// Print JSON; for test, JSON Lines
    #[arg(long, global = true)]
    json: bool,
}

#[derive(clap::Subcommand, Debug)]
enum Action {
    Test(test::Args),
    Add(change::DeployArgs),
    Set(change::SetArgs),
    List(list::Args),
    Remove(change::RemoveArgs),
}

pub(crate) fn run(
    args: Args,
    connection: &ConnectArgs,
    output: &mut Output<'_>,
) -> Result<(), Failure> {
    let json = args.json;
    match args.action.unwrap_or(Action::List(list::Args::default())) {
        Action::Test(args) => test::run(&args, json, connection, output),
        Action::Add(args) => change::deploy(args, json, &connect(connection)?, output),
        Action::Set(args) => change::set(args, json, &connect(connection)?, output),
        Action::List(args) => list::run(args, json, &connect(connection)?, output),
        Action::Remove(args) => change::remove(args, json, &connect(connection)?, output),
    }
}

/// A module's file and settings.
#[derive(clap::Args, Debug)]
struct FileArgs {
    /// Compiled module: a .wasm file or an eBPF object
    file: PathBuf,
    /// Name of the module, which its metrics contain [default: the file's name]
    #[arg(long)]
    name: Option<String>,
    /// Samples to read instead of the module's defaults (repeatable)
    #[arg(long, value_name = "SELECTOR")]
    input: Vec<String>,
    /// Set a parameter (repeatable)
    #[arg(long, value_name = "KEY=VALUE", value_parser = parse_param)]
    param: Vec<(String, f64)>,
}

impl FileArgs {
    fn name(&self) -> String {
        self.name.clone().unwrap_or_else(|| {
            let prefix = self.file.file_prefix().unwrap_or_default();
            prefix.to_string_lossy().to_lowercase().replace('-', "_")
        })
    }

    /// Reads the file, or just enough of it to show that it is too large.
    fn read(&self) -> Result<Vec<u8>, Failure> {
        let mut bytes = Vec::new();
        std::fs::File::open(&self.file)
            .and_then(|file| file.take(FILE_BYTES_MAX as u64 + 1).read_to_end(&mut bytes))
            .map_err(|e| Failure::new(format!("cannot read {}: {e}", self.file.display())))?;
        Ok(bytes)
    }
}

fn parse_param(text: &str) -> Result<(String, f64), String> {
    let (name, value) = peermon_model::input::split_pair(text).map_err(|e| e.to_string())?;
    Ok((name.into(), peermon_channel::parse_quantity(value)?))
}
