//! The messages about the ends of jobs.

use super::fixture::Lab;
use crate::frozen::jobs::install_local_ssh;
use anyhow::{Result, ensure};
use peermon_testbed::eventually;
use serde_json::Value;
use std::process::Output;

/// Runs a job on the first node.
fn run(lab: &Lab, options: &str, line: &str) -> Result<Output> {
    let mut command = lab.daemons[0].command(&format!("run -q -w n0 {options} --"));
    command.env("PATH", install_local_ssh(lab.directory())?);
    Ok(command.arg(line).current_dir(lab.directory()).output()?)
}

fn await_messages(lab: &Lab, count: usize) -> Result<Vec<Value>> {
    eventually("the messages", || {
        let messages = lab.messages("job-ended");
        ensure!(messages.len() == count, "{messages:?}");
        Ok(messages)
    })
}

#[test]
fn owner_is_told_once_through_the_receivers_that_are_open_to_jobs() -> Result<()> {
    let mut lab = Lab::start(2)?;
    for (name, options) in [
        ("closed", ""),
        ("other", "--jobs --match user=somebody-else"),
    ] {
        let url = lab.webhook.url(name);
        lab.shell(
            0,
            &format!("alert receiver add {name} --webhook {url} {options}"),
        )?;
    }
    let refused = run(&lab, "--notify", "touch ran")?;
    let error = String::from_utf8(refused.stderr)?;
    ensure!(error.contains("no receiver takes"), "{error}");
    ensure!(!lab.directory().join("ran").exists());
    let useless =
        "alert receiver add x --webhook http://127.0.0.1:1 --jobs --match alertname=gpu-idle";
    lab.expect_error(useless, "keep out all messages about jobs")?;

    // The message outlasts an outage of the receiver, and a crash of the job's daemon.
    lab.add_webhook("--jobs")?;
    lab.webhook.set_failing(true);
    ensure!(run(&lab, "", "true")?.status.success());
    let hung = run(&lab, "--notify --time 1s --name hung", "sleep 600")?;
    assert_eq!(hung.status.code(), Some(124));
    eventually("an attempt", || {
        ensure!(
            lab.webhook
                .requests()
                .iter()
                .any(|r| r.body.contains("job-ended"))
        );
        Ok(())
    })?;
    lab.daemons[0].kill()?;
    lab.webhook.set_failing(false);
    lab.daemons[0].restart()?;

    let message = await_messages(&lab, 1)?.remove(0);
    assert_eq!(message["receiver"], "hook");
    assert_eq!(message["groupLabels"]["state"], "failed");
    let outcome = &message["commonAnnotations"]["outcome"];
    ensure!(outcome.to_string().contains("time limit"), "{message}");
    ensure!(
        message["title"].to_string().contains("(hung) of"),
        "{message}"
    );

    // A later message shows that the first was not repeated.
    ensure!(
        run(&lab, "--notify --name second", "true")?
            .status
            .success()
    );
    let last = await_messages(&lab, 2)?.remove(1);
    ensure!(last["title"].to_string().contains("(second)"), "{last}");
    Ok(())
}
