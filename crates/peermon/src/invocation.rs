//! Argument parsing and the exit status.

use crate::Failure;
use crate::commands::Cli;
use crate::commands::compat::{AutoMpiGen, SmarterSsh};
use crate::commands::completions::complete_if_requested;
use crate::commands::help::{Listing, parse_or_exit};
use crate::output::{Output, Screen, sanitise, wrap};
use clap::{CommandFactory, FromArgMatches, Parser};
use std::io::{self, BufWriter, Write};
use std::path::PathBuf;
use std::process::ExitCode;

/// The parsed command line. The name of the executable selects the syntax.
enum Invocation {
    Peermon(Box<Cli>),
    SmarterSsh(SmarterSsh),
    AutoMpiGen(AutoMpiGen),
}

impl Invocation {
    fn parse() -> Invocation {
        let name = std::env::args_os().next().map(PathBuf::from);
        match name
            .as_ref()
            .and_then(|n| n.file_name())
            .and_then(|n| n.to_str())
        {
            Some("smarterssh") => Invocation::SmarterSsh(SmarterSsh::parse()),
            Some("autompigen") => Invocation::AutoMpiGen(AutoMpiGen::parse()),
            _ => {
                let args = Vec::from_iter(std::env::args_os());
                let matches = parse_or_exit(Listing::Everyday, &args);
                let cli = Cli::from_arg_matches(&matches);
                Invocation::Peermon(Box::new(cli.unwrap_or_else(|error| error.exit())))
            }
        }
    }

    fn name(&self) -> &'static str {
        match self {
            Invocation::Peermon(_) => "peermon",
            Invocation::SmarterSsh(_) => "smarterssh",
            Invocation::AutoMpiGen(_) => "autompigen",
        }
    }

    fn run(self, output: &mut Output<'_>) -> Result<(), Failure> {
        match self {
            Invocation::Peermon(cli) => cli.command.run(&cli.connection, output),
            Invocation::SmarterSsh(args) => args.run(output),
            Invocation::AutoMpiGen(args) => args.run(output),
        }
    }
}

/// Runs the command. Exits with 0 on success, 1 on failure and 2 on a usage error.
pub(crate) fn main() -> ExitCode {
    // It is not for users, and each job would wait for the parser of all other commands.
    let mut arguments = std::env::args_os().skip(1);
    if arguments
        .next()
        .is_some_and(|first| first == peermon_supervisor::COMMAND)
    {
        let arguments = arguments.map(|argument| argument.to_string_lossy().into_owned());
        return peermon_supervisor::main(&Vec::from_iter(arguments));
    }

    complete_if_requested(Cli::command);
    let invocation = Invocation::parse();
    let name = invocation.name();

    let stdout = io::stdout();
    let stderr = io::stderr();
    let screen = Screen::detect(&stdout);
    let mut out = BufWriter::new(stdout);
    // Do not lock stderr: the daemon logs to it from other threads.
    let mut hints = stderr;
    let mut output = Output {
        out: &mut out,
        hints: &mut hints,
        screen,
    };

    let result = invocation.run(&mut output);
    let result = result.and_then(|()| Ok(out.flush()?));
    match result {
        Ok(()) | Err(Failure::OutputClosed) => ExitCode::SUCCESS,
        Err(e) => {
            // If these writes fail, the exit status still reports the error.
            out.flush().ok();
            let width = Screen::detect(&hints).width;
            let text = format!("{name}: {e}");
            let lines: Vec<_> = text
                .lines()
                .map(|line| wrap(&sanitise(line), width, 2))
                .collect();
            writeln!(hints, "{}", lines.join("\n")).ok();
            ExitCode::FAILURE
        }
    }
}
