use crate::Failure;
use crate::output::Output;
use peermon_api::Service;

/// Print a token that lets another machine join this cluster
///
/// The token contains this node's addresses and the cluster key. Treat it like a password: anyone
/// who has it can join and read all metrics. Only the token is written to standard output.
#[derive(clap::Args, Debug)]
#[command(after_help = "\
Examples:
  peermon invite
  peermon invite | ssh root@node-2 peermon join -")]
pub(crate) struct Args {
    /// Print a JSON object: token, addresses
    #[arg(long)]
    json: bool,
}

pub(crate) fn run(
    args: &Args,
    service: &dyn Service,
    output: &mut Output<'_>,
) -> Result<(), Failure> {
    let invitation = service.invite()?;
    if args.json {
        return output.json(&invitation);
    }

    output.line(&invitation.token)?;
    if !output.screen.terminal {
        return Ok(());
    }

    output.out.flush()?;
    output.hint(&format!(
        "\nOn the other machine, run: peermon join TOKEN\nIt will contact {}. Keep the token \
         secret.",
        invitation.addresses.join(", ")
    ))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::output::{Screen, capture};
    use crate::testing::{FakeService, terminal};

    #[test]
    fn piped_output_has_the_token_only() {
        let check = |json, screen: Screen, out: &str, hint: &str| {
            let (o, h, _) = capture(screen, |o| run(&Args { json }, &FakeService::alone(), o));
            assert_eq!(o, out);
            assert!(
                if hint.is_empty() {
                    h.is_empty()
                } else {
                    h.contains(hint)
                },
                "{h}"
            );
        };
        check(false, Screen::PIPE, "pm1-token\n", "");
        check(
            false,
            terminal(80),
            "pm1-token\n",
            "peermon join TOKEN\nIt will contact 10.0.0.1:19810.",
        );
        check(
            true,
            Screen::PIPE,
            "{\n  \"token\": \"pm1-token\",\n  \"addresses\": [\n    \"10.0.0.1:19810\"\n  ]\n}\n",
            "",
        );
    }
}
