//! Commands, as receivers and as actions.

use crate::notify::Error;
use crate::notify::limit::Limit;
use crate::notify::message::Message;
use crate::notify::webhook;
use peermon_alert::NotifiedAlert;
use peermon_alert::template::Markup;
use peermon_outbound::command;
use std::time::Duration;

/// Linux starts no program with a variable of 128 KiB or more. See execve(2).
const VARIABLE: Limit = Limit::Bytes(64 << 10);

/// Runs `argv` without a shell. It gets the webhook payload on standard input, and the main
/// fields in `ALERT_*` environment variables.
///
/// # Errors
///
/// Fails unless the command exits with status 0 within `timeout`.
pub(crate) async fn run(
    argv: &[String],
    message: &Message,
    timeout: Duration,
) -> Result<(), Error> {
    let mut variables = vec![
        ("ID".to_string(), message.notification.id.clone()),
        ("NAME".into(), message.rules()),
        ("STATUS".into(), message.status().into()),
        ("SEVERITY".into(), message.severity().name().into()),
        ("NODE".into(), message.nodes()),
        ("SUBJECT".into(), message.subject()),
        (
            "TEXT".into(),
            message.text_within(VARIABLE, "", Markup::Text),
        ),
    ];
    if let [
        NotifiedAlert {
            alert, sequence, ..
        },
    ] = &message.notification.alerts[..]
    {
        variables.push(("SEQUENCE".into(), sequence.to_string()));
        variables.extend(alert.value.map(|value| ("VALUE".into(), value.to_string())));
        for (name, value) in webhook::valid_names(&alert.labels) {
            variables.push((format!("LABEL_{}", name.to_uppercase()), value));
        }
    }

    let environment: Vec<_> = variables
        .into_iter()
        .map(|(name, value)| {
            (
                format!("ALERT_{name}"),
                VARIABLE.cut(&value.replace('\0', "")),
            )
        })
        .collect();
    let input = webhook::payload(message, 0).to_string() + "\n";
    command::run(argv, &environment, input.as_bytes(), timeout).await?;
    Ok(())
}
