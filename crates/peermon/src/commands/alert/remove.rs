use super::shared::print_change;
use crate::Failure;
use crate::output::Output;
use peermon_alerts::api::{AlertSettingKind, RemoveAlertSetting};
use peermon_api::{Connection, ConnectionExt};

#[derive(clap::Args, Debug)]
pub(super) struct Args {
    /// Its name or ID
    name: String,
    /// Print the result as JSON
    #[arg(long)]
    json: bool,
}

pub(super) fn run(
    args: Args,
    kind: AlertSettingKind,
    client: &dyn Connection,
    output: &mut Output<'_>,
) -> Result<(), Failure> {
    let request = RemoveAlertSetting {
        kind,
        name: args.name,
        reset: false,
    };
    let change = client.call(&request)?;
    print_change(
        &change,
        args.json,
        &format!("Removed {}.", request.name),
        output,
    )
}

pub(super) fn reset(
    args: Args,
    client: &dyn Connection,
    output: &mut Output<'_>,
) -> Result<(), Failure> {
    let request = RemoveAlertSetting {
        kind: AlertSettingKind::Rule,
        name: args.name,
        reset: true,
    };
    let change = client.call(&request)?;
    print_change(
        &change,
        args.json,
        &format!("Restored the default rule {}.", request.name),
        output,
    )
}
