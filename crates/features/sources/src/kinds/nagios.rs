//! Runs a Nagios plugin, and reads its status and performance data.

use crate::definition::spec::{Mode, Spec};
use crate::error::{DefinitionError, RunError};
use crate::polling::command::{Command, failure};
use crate::polling::env::Env;
use crate::polling::sample::Sample;
use crate::polling::source::{Kind, Source};
use async_trait::async_trait;
use peermon_model::Unit;
use serde_json::json;

pub(crate) const KIND: Kind = Kind {
    name: "nagios",
    mode: Mode::Poll,
    credentials: |_| None,
    metrics: &["nagios.*"],
    build,
};

/// The result of a plugin, with the exit status that means it.
#[derive(Clone, Copy, PartialEq)]
enum Status {
    Ok = 0,
    Warning = 1,
    Critical = 2,
    Unknown = 3,
}

struct Nagios {
    command: Command,
    status: Status,
}

fn build(spec: &Spec) -> Result<Box<dyn Source>, DefinitionError> {
    let command = Command::new(spec)?;
    Ok(Box::new(Nagios {
        command,
        status: Status::Ok,
    }))
}

#[async_trait]
impl Source for Nagios {
    fn host(&self) -> Option<&str> {
        self.command.host()
    }

    fn default_name(&self) -> Option<&str> {
        self.command.name()
    }

    async fn run(&mut self, env: &Env) -> Result<(), RunError> {
        let output = self.command.output(env).await?;
        let (status, name) = match output.status.code() {
            Some(0) => (Status::Ok, "ok"),
            Some(1) => (Status::Warning, "warning"),
            Some(2) => (Status::Critical, "critical"),
            Some(3) => (Status::Unknown, "unknown"),
            _ => return Err(failure(&output)),
        };
        let check = &env.spec().name;
        let text = String::from_utf8_lossy(&output.stdout);
        let (summary, data) = split_output(&text);

        let message = format!("{name}: {summary}");
        match status {
            Status::Ok => env.fact(None, "description", summary),
            Status::Warning => env.warn(&message),
            Status::Critical | Status::Unknown => env.down(None, &message),
        }
        if std::mem::replace(&mut self.status, status) != status {
            let data = json!({ "check": check, "status": name });
            env.event(
                None,
                "nagios.status",
                &format!("{check} is {message}"),
                data,
            );
        }

        let sample = Sample::gauge("nagios.status", Unit::None, f64::from(status as u8))
            .help("The plugin's status: 0 ok, 1 warning, 2 critical or 3 unknown.");
        env.push(sample.label("check", check))?;
        push_data(env, data)
    }
}

/// Records performance data.
fn push_data<'a>(env: &Env, data: impl IntoIterator<Item = &'a str>) -> Result<(), RunError> {
    for mut rest in data {
        while !rest.trim().is_empty() {
            match take_item(&mut rest) {
                Ok(Some(sample)) => env.push(sample.label("check", &env.spec().name))?,
                Ok(None) => {}
                Err(error) => env.warn(error),
            }
        }
    }
    Ok(())
}

/// Returns the first line's text, and the performance data of the first and of the later lines.
fn split_output(text: &str) -> (&str, [&str; 2]) {
    let (first, others) = text.split_once('\n').unwrap_or((text, ""));
    let (summary, data) = first.split_once('|').unwrap_or((first, ""));
    let more = others.split_once('|').unwrap_or_default().1;
    (summary.trim(), [data, more])
}

/// Consumes one `label=value[unit];warning;critical;min;max`. Returns `None` for an unknown value.
fn take_item(rest: &mut &str) -> Result<Option<Sample>, RunError> {
    let text = std::mem::take(rest).trim_start();
    let invalid = || RunError::Input(format!("invalid performance data at \"{text:.40}\""));
    let (label, after) = match text.strip_prefix('\'') {
        Some(quoted) => quoted.split_once("'="),
        None => text.split_once('='),
    }
    .ok_or_else(invalid)?;
    let (fields, next) = after.split_once(char::is_whitespace).unwrap_or((after, ""));
    *rest = next;

    let field = fields.split(';').next().unwrap_or_default();
    if matches!(field, "" | "U") {
        return Ok(None);
    }
    // `inf` and `nan` have no digit.
    let end = field.rfind(|c: char| c.is_ascii_digit());
    let letters = field.trim_start_matches(['+', '-']);
    let end = end.map_or(field.len() - letters.len() + "inf".len(), |last| last + 1);
    let (number, unit) = field.split_at_checked(end).ok_or_else(invalid)?;
    // Some plugins use the decimal comma of their locale.
    let value: f64 = number.replace(',', ".").parse().map_err(|_| invalid())?;

    let seconds =
        |per_second: f64| Sample::gauge("nagios.seconds", Unit::Seconds, value / per_second);
    let bytes = |power| Sample::gauge("nagios.bytes", Unit::Bytes, value * 1024_f64.powi(power));
    let sample = match unit {
        "s" => seconds(1.0),
        "ms" => seconds(1e3),
        "us" => seconds(1e6),
        "B" => bytes(0),
        "kB" | "KB" | "KiB" => bytes(1),
        "MB" | "MiB" => bytes(2),
        "GB" | "GiB" => bytes(3),
        "TB" | "TiB" => bytes(4),
        "%" => Sample::gauge("nagios.ratio", Unit::Ratio, value / 100.0),
        "c" => Sample::counter("nagios.total", Unit::None, value),
        _ => Sample::gauge("nagios.value", Unit::None, value),
    };
    let sample = sample.help("Performance data of a plugin.");
    Ok(Some(sample.label("item", label.replace("''", "'"))))
}

/// See [`crate::fuzzing`].
pub(crate) fn fuzz(env: &Env, output: &str) -> Result<(), RunError> {
    let (_, data) = split_output(output);
    push_data(env, data)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::polling::trial::testing::{lines, poll};

    #[tokio::test]
    async fn status_and_performance_data_are_read() {
        let script = "echo \"DISK WARNING | /=2KB;;;0; 'a b'=50% u=U bad=x\"; echo detail; \
                      echo 'more | t=1,5ms'; echo n=7c i=-infs; exit 1";
        let file = tempfile::NamedTempFile::new().expect("a file");
        std::fs::write(&file, script).expect("a writable file");
        let target = format!("sh {}", file.path().display());
        let test = poll(json!({"kind": "nagios", "target": target, "name": "d"})).await;

        let expected = [
            r#"here nagios.bytes{check="d",item="/"} 2048"#,
            r#"here nagios.ratio{check="d",item="a b"} 0.5"#,
            r#"here nagios.seconds{check="d",item="i"} -inf"#,
            r#"here nagios.seconds{check="d",item="t"} 0.0015"#,
            r#"here nagios.status{check="d"} 1"#,
            r#"here nagios.total{check="d",item="n"} 7"#,
        ];
        assert_eq!(lines(&test), expected);
        assert_eq!(test.warnings[0], "warning: DISK WARNING");
        assert!(test.warnings[1].contains("bad=x"));
        assert_eq!(test.events[0].message, "d is warning: DISK WARNING");
    }

    proptest::proptest! {
        #[test]
        fn every_item_is_consumed(text in "[a1é'=;,% ]{1,20}") {
            let mut rest = &*text;
            take_item(&mut rest).ok();
            assert!(rest.len() < text.len());
        }
    }
}
