//! Lets this user's commands and programs use another user's daemons.

use crate::Failure;
use crate::output::Output;
use peermon_client::{Target, trust};
use serde_json::json;

pub(super) fn run(user: Option<&str>, json: bool, output: &mut Output<'_>) -> Result<(), Failure> {
    trust::set(user).map_err(|error| Failure::new(error.to_string()))?;
    let Some(user) = user else {
        return output.result(
            json,
            &json!({ "user": null }),
            "Commands no longer use another user's daemons.",
        );
    };
    output.result(
        json,
        &json!({ "user": user }),
        &format!("Commands now use the daemons of {user}."),
    )?;
    match Target::find(None, None, &Target::defaults()) {
        Ok(found) if Some(&found) == trust::target().as_ref() => Ok(()),
        Ok(found) => output.hint(&format!(
            "On this machine, the daemon at {found} comes first."
        )),
        Err(_) => output.hint(&format!(
            "{user} has no daemon on this machine. Run commands on one of the cluster's."
        )),
    }
}
