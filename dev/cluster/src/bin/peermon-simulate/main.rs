//! Runs scenarios in the cluster simulator, and explains what fails.
#![expect(
    clippy::print_stdout,
    clippy::print_stderr,
    reason = "this is a command-line tool"
)]

mod case;
mod explain;
mod suite;
mod worker;

use anyhow::Result;
use case::Selection;
use clap::Parser;
use std::process::ExitCode;

/// Simulates a peermon cluster under faults, and compares it with one Prometheus that never fails
#[derive(Parser)]
#[command(
    name = "peermon-simulate",
    after_help = "\
Examples:
  peermon-simulate run --seeds 1..100
  peermon-simulate log --seeds 20
  peermon-simulate generate --seeds 7 >scenario.toml"
)]
enum Command {
    /// Run scenarios, fail on harm, and count the differences that are best effort
    Run(suite::Args),
    /// Shrink a scenario to what one difference needs, and print it with a timeline
    Explain(explain::Args),
    /// Print a scenario file
    Generate(Selection),
    /// Print what the daemons log; SIMULATE_LOG=info,peermon_alert=debug adds the decisions of alerting
    Log(Selection),
    /// Simulate the scenario on standard input
    #[command(hide = true)]
    Worker,
}

fn main() -> ExitCode {
    let Err(error) = run(Command::parse()) else {
        return ExitCode::SUCCESS;
    };
    eprintln!("error: {error:#}");
    ExitCode::FAILURE
}

fn run(command: Command) -> Result<()> {
    match command {
        Command::Run(args) => suite::run(&args)?,
        Command::Explain(args) => explain::run(&args)?,
        Command::Generate(selection) => {
            let [case] = &selection.cases()?[..] else {
                anyhow::bail!("a file has one scenario; give one seed");
            };
            print!("{}", case.scenario.to_toml());
        }
        Command::Log(selection) => {
            for case in selection.cases()? {
                let outcome = selection.outcome(&case)?;
                for event in &outcome.trace.log {
                    let time = event.time.as_secs_f64() - outcome.start.as_secs_f64();
                    println!("{time:9.3} s  node {}  {}", event.node, event.text);
                }
            }
        }
        Command::Worker => worker::serve()?,
    }
    Ok(())
}
