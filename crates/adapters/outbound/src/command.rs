//! Runs external commands with limits on time and output.

use rustix::process::{Pid, Signal, kill_process_group};
use std::io;
use std::process::{ExitStatus, Output, Stdio};
use std::time::Duration;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWriteExt};
use tokio::process::Command;

/// The limit for each of standard output and standard error.
const OUTPUT_BYTES_MAX: usize = 16 << 20;

/// A failed command.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// The program could not be started.
    #[error("cannot run {0:?}: {1}")]
    Start(String, io::Error),
    /// A pipe failed.
    #[error("cannot communicate with the command: {0}")]
    Io(#[from] io::Error),
    /// The time limit passed.
    #[error("the command was killed after its timeout of {0:?}")]
    Timeout(Duration),
    /// The output limit was exceeded.
    #[error("the command was killed after printing more than {} MiB", OUTPUT_BYTES_MAX >> 20)]
    TooLarge,
    /// The command exited with this status and message.
    #[error("the command failed ({0}): {1}")]
    Status(ExitStatus, String),
}

/// Like [`output`], but fails on a non-zero exit status and returns only standard output.
pub async fn run(
    argv: &[String],
    environment: &[(String, String)],
    input: &[u8],
    timeout: Duration,
) -> Result<Vec<u8>, Error> {
    let output = output(argv, environment, input, timeout).await?;
    if !output.status.success() {
        return Err(Error::Status(output.status, crate::excerpt(&output.stderr)));
    }
    Ok(output.stdout)
}

/// Runs `argv` without a shell, with extra environment variables and `input` on standard input.
///
/// The command's process group is killed when the command exits or the future is dropped.
///
/// # Errors
///
/// Fails if the command cannot be started or exceeds a limit.
pub async fn output(
    argv: &[String],
    environment: &[(String, String)],
    input: &[u8],
    timeout: Duration,
) -> Result<Output, Error> {
    let program = argv.first().cloned().unwrap_or_default();
    let mut child = Command::new(&program)
        .args(argv.iter().skip(1))
        .envs(environment.iter().cloned())
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .stderr(Stdio::piped())
        .process_group(0)
        .spawn()
        .map_err(|error| Error::Start(program, error))?;
    let group = ProcessGroup(child.id().and_then(|id| Pid::from_raw(id.cast_signed())));

    let mut stdin = child.stdin.take().expect("stdin is piped");
    let stdout = read(child.stdout.take().expect("stdout is piped"));
    let stderr = read(child.stderr.take().expect("stderr is piped"));
    let write = async move {
        // A command need not read its input.
        stdin.write_all(input).await.ok();
        Ok(())
    };
    let wait = async move {
        let status = child.wait().await?;
        // Background children would keep the pipes open.
        drop(group);
        Ok(status)
    };

    let all = async { tokio::try_join!(write, wait, stdout, stderr) };
    let ((), status, stdout, stderr) = tokio::time::timeout(timeout, all)
        .await
        .map_err(|_| Error::Timeout(timeout))??;
    Ok(Output {
        status,
        stdout,
        stderr,
    })
}

async fn read(pipe: impl AsyncRead + Unpin) -> Result<Vec<u8>, Error> {
    let mut bytes = Vec::new();
    pipe.take(OUTPUT_BYTES_MAX as u64 + 1)
        .read_to_end(&mut bytes)
        .await?;
    if bytes.len() > OUTPUT_BYTES_MAX {
        return Err(Error::TooLarge);
    }
    Ok(bytes)
}

/// Kills a process group when dropped.
struct ProcessGroup(Option<Pid>);

impl Drop for ProcessGroup {
    fn drop(&mut self) {
        if let Some(leader) = self.0 {
            kill_process_group(leader, Signal::KILL).ok();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn misbehaving_commands_are_stopped() {
        for (script, seconds, expected) in [
            ("cat", 30, "input"),
            ("sleep 600 & echo forked", 30, "forked"),
            ("echo broken >&2; exit 3", 30, "(exit status: 3): broken"),
            ("yes", 30, "more than 16 MiB"),
            ("sleep 600", 0, "timeout"),
        ] {
            let argv = ["sh", "-c", script].map(String::from);
            let text = match run(&argv, &[], b"input", Duration::from_secs(seconds)).await {
                Ok(output) => crate::excerpt(&output),
                Err(error) => error.to_string(),
            };
            assert!(text.contains(expected), "{script}: {text}");
        }
    }
}
