use super::shared::print_change;
use crate::Failure;
use crate::output::Output;
use peermon_alerts::api::ApplyAlerts;
use peermon_api::{Api, ConnectionExt, Error};
use std::collections::BTreeMap;
use std::path::PathBuf;

/// Add or replace the rules and receivers in a TOML file
///
/// If anything in the file is invalid, nothing changes. See docs/alerts.md for the format.
#[derive(clap::Args, Debug)]
#[command(after_help = "\
Examples:
  peermon alert rules --toml > alerts.toml
  peermon alert apply alerts.toml --prune
  echo 'drain_limit = 5' | peermon alert apply -")]
pub(super) struct Args {
    /// The file, or - for standard input
    file: PathBuf,
    /// Remove other rules, and restore the default rules that the file does not mention
    #[arg(long)]
    prune: bool,
    /// Only check the file
    #[arg(long)]
    dry_run: bool,
    /// Print the result as JSON
    #[arg(long)]
    json: bool,
}

pub(super) fn run(args: &Args, client: &dyn Api, output: &mut Output<'_>) -> Result<(), Failure> {
    let path = args.file.display();
    let text = match args.file.to_str() {
        Some("-") => std::io::read_to_string(std::io::stdin()),
        _ => std::fs::read_to_string(&args.file),
    };
    let text = text.map_err(|error| Failure::new(format!("cannot read {path}: {error}")))?;
    let mut request: ApplyAlerts =
        toml::from_str(&text).map_err(|error| Failure::new(format!("{path}: {error}")))?;
    request.prune |= args.prune;
    request.dry_run |= args.dry_run;

    let change = client.call(&request).map_err(|error| match error {
        Error::BadRequest(message) => {
            let line = line_of(&text, &message)
                .map(|line| format!(":{line}"))
                .unwrap_or_default();
            Failure::new(format!("{path}{line}: {message}\nNothing was changed."))
        }
        error => error.into(),
    })?;
    let verb = if request.dry_run {
        "Checked"
    } else {
        "Applied"
    };
    let (rules, receivers) = (request.rules.len(), request.receivers.len());
    print_change(
        &change,
        args.json,
        &format!("{verb} {path} (rules: {rules}, receivers: {receivers})."),
        output,
    )
}

/// Returns the line of the rule and field that an error message names.
fn line_of(text: &str, message: &str) -> Option<usize> {
    #[derive(serde::Deserialize)]
    struct Positions {
        rules: BTreeMap<String, BTreeMap<toml::Spanned<String>, toml::Value>>,
    }

    let (name, rest) = message.strip_prefix("rule ")?.split_once([',', ':'])?;
    let fields = toml::from_str::<Positions>(text).ok()?.rules.remove(name)?;
    let named = fields
        .keys()
        .find(|field| rest.starts_with(&format!(" `{}`", field.get_ref())));
    let field = named.or_else(|| fields.keys().min_by_key(|field| field.span().start))?;
    Some(text.get(..field.span().start)?.matches('\n').count() + 1)
}
