use crate::Failure;
use crate::output::{Cell, Column, Output, Table, bytes, number, sanitise};
use owo_colors::Style;
use peermon_api::{CancelClaim, ClaimView, Connection, ConnectionExt, ListClaims};

/// List or remove temporary reservations
///
/// A claim reserves resources for a job that is starting and does not yet show in the node's
/// metrics. Placement subtracts the claim, less the load that has appeared since.
///
/// `ssh` and `hostfile` claim nodes by default; `best` does so with --claim. A claim ends
/// when it expires or when the node that made it goes down.
#[derive(clap::Args, Debug)]
#[command(
    args_conflicts_with_subcommands = true,
    after_help = "\
Examples:
  peermon claims
  peermon claims remove 7
  peermon claims --json | jq -r '.[] | select(.own).number'"
)]
pub(crate) struct Args {
    #[command(subcommand)]
    action: Option<Action>,
    /// Print a JSON array: number, node, node_id, by, by_id, own, owner, cpus, mem, gpus,
    /// devices, age_seconds, left_seconds
    #[arg(long)]
    json: bool,
}

#[derive(clap::Subcommand, Debug)]
enum Action {
    /// List the claims; this is the default
    #[command(after_help = "Examples:\n  peermon claims list --json")]
    List {
        /// Print a JSON array
        #[arg(long)]
        json: bool,
    },
    Remove(Cancel),
}

/// Remove your claims on this daemon; admins can remove anyone's
#[derive(clap::Args, Debug)]
#[command(after_help = "\
Examples:
  peermon claims remove 7
  peermon claims remove 7 8 9")]
struct Cancel {
    /// Claim numbers, as listed by `peermon claims`
    #[arg(required = true, value_name = "NUMBER")]
    numbers: Vec<u16>,
    /// Print the cancelled claims as a JSON array
    #[arg(long)]
    json: bool,
}

pub(crate) fn run(
    args: &Args,
    service: &dyn Connection,
    output: &mut Output<'_>,
) -> Result<(), Failure> {
    if let Some(Action::Remove(cancel)) = &args.action {
        let mut cancelled = Vec::new();
        let mut errors = Vec::new();
        // Keep going if a claim has already expired.
        for number in &cancel.numbers {
            match service.call(&CancelClaim { number: *number }) {
                Ok(claim) if cancel.json => cancelled.push(claim),
                Ok(claim) => output.line(&format!(
                    "{number}: released {} on {}",
                    format_resources(&claim),
                    sanitise(&claim.node)
                ))?,
                Err(e) => errors.push(format!("{number}: {e}")),
            }
        }

        if cancel.json {
            output.json(&cancelled)?;
        }
        return if errors.is_empty() {
            Ok(())
        } else {
            Err(Failure::new(errors.join("\n")))
        };
    }

    let claims = service.call(&ListClaims {})?;

    let mut table = Table::new(&[
        Column::text("NODE", 255).shrinks_to(14),
        Column::number("CPUS", 240),
        Column::number("MEMORY", 230),
        Column::number("GPUS", 220),
        Column::text("DEVICES", 215),
        Column::number("EXPIRES IN", 235),
        Column::text("OWNER", 205).shrinks_to(10),
        Column::text("BY", 200).shrinks_to(14),
        Column::number("NUMBER", 210),
    ]);
    let nonzero_cell =
        |n: f64, format: fn(f64) -> String| Cell::optional((n > 0.0).then_some(n), format);
    for claim in &claims {
        let style = if claim.own {
            Style::new().bold()
        } else {
            Style::new()
        };
        table.row(vec![
            Cell::new(&claim.node),
            nonzero_cell(claim.cpus, format_count),
            nonzero_cell(claim.mem, bytes),
            nonzero_cell(claim.gpus, format_count),
            Cell::optional(format_devices(claim), |text| text),
            Cell::new(format!("{:.0} s", claim.left_seconds)),
            Cell::optional(claim.owner.as_ref(), Clone::clone),
            Cell::optional(claim.by.as_ref(), Clone::clone).styled(style),
            Cell::new(claim.number.to_string()),
        ]);
    }
    let json = args.json || matches!(args.action, Some(Action::List { json: true }));
    output.list(json, &claims, table, "No active claims.")
}

/// Lists the indices of a claim's GPUs.
fn format_devices(claim: &ClaimView) -> Option<String> {
    let indices = claim.devices.iter().map(|gpu| gpu.index.to_string());
    Some(Vec::from_iter(indices).join(",")).filter(|text| !text.is_empty())
}

/// Formats a CPU or GPU count, which may be fractional.
fn format_count(n: f64) -> String {
    if n.fract() == 0.0 {
        format!("{n:.0}")
    } else {
        number(n)
    }
}

/// Lists the non-zero resources of a claim.
fn format_resources(claim: &ClaimView) -> String {
    let parts = [
        (claim.cpus, format!("{} CPUs", format_count(claim.cpus))),
        (claim.mem, format!("{} of memory", bytes(claim.mem))),
        (claim.gpus, format!("{} GPUs", format_count(claim.gpus))),
    ];
    parts
        .into_iter()
        .filter(|p| p.0 > 0.0)
        .map(|p| p.1)
        .collect::<Vec<_>>()
        .join(", ")
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::output::{Screen, capture};
    use crate::testing::{FakeService, terminal};
    use clap::Parser;

    #[derive(Parser)]
    struct TestCli {
        #[command(flatten)]
        args: Args,
    }

    fn claims(
        line: &[&str],
        service: &FakeService,
        screen: Screen,
    ) -> (String, String, Result<(), Failure>) {
        let line =
            TestCli::try_parse_from([&["claims"], line].concat()).unwrap_or_else(|e| panic!("{e}"));
        capture(screen, |o| run(&line.args, service, o))
    }

    #[test]
    fn claims_are_listed_and_cancelled() {
        let fake = FakeService::five_nodes();
        assert_eq!(claims(&[], &fake, Screen::PIPE).1, "No active claims.\n");
        assert_eq!(claims(&["--json"], &fake, Screen::PIPE).0, "[]\n");

        for cpus in [1, 8] {
            let query = peermon_api::BestQuery {
                cpus: Some(cpus),
                ..peermon_api::BestQuery::default()
            };
            fake.call(&crate::claiming::choose_request(query, None, None))
                .expect("claimed");
        }
        let (out, _, _) = claims(&[], &fake, terminal(80));
        assert!(
            out.contains("NODE") && out.contains("here-2") && out.contains("60 s"),
            "{out}"
        );

        let (out, _, result) = claims(&["remove", "2"], &fake, Screen::PIPE);
        assert_eq!(
            (out.as_str(), result.is_ok()),
            ("2: released 8 CPUs on here-2\n", true)
        );
        let json: serde_json::Value =
            serde_json::from_str(&claims(&["--json"], &fake, Screen::PIPE).0).expect("JSON");
        assert_eq!(
            (json.as_array().map(Vec::len), &json[0]["number"]),
            (Some(1), &1.into())
        );

        let error = claims(&["remove", "2"], &fake, Screen::PIPE)
            .2
            .expect_err("already cancelled")
            .to_string();
        assert!(error.contains("no claim"), "{error}");
        assert!(TestCli::try_parse_from(["claims", "remove"]).is_err());
        assert!(TestCli::try_parse_from(["claims", "remove", "70000"]).is_err());
    }
}
