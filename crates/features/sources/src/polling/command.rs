//! The command line of a script or plugin, which runs locally or over ssh.

use crate::definition::spec::{Origin, Spec};
use crate::error::{DefinitionError, DefinitionError::Invalid, RunError};
use crate::polling::env::Env;
use serde::Deserialize;
use std::process::Output;

/// The exit status with which ssh reports its own errors.
const SSH_FAILED: i32 = 255;

#[derive(Default, Deserialize)]
#[serde(default, deny_unknown_fields)]
struct Options {
    /// `HOST` or `USER@HOST`.
    ssh: Option<String>,
    ssh_options: Vec<String>,
}

pub(crate) struct Command {
    argv: Vec<String>,
    options: Options,
}

impl Command {
    pub(crate) fn new(spec: &Spec) -> Result<Command, DefinitionError> {
        let argv = split(spec.target())?;
        let options = spec.options::<Options>()?;
        if argv.is_empty() {
            return Err(Invalid("the target must be a command".into()));
        }
        if spec.origin == Origin::Settings
            && (argv.len() > 1 || argv[0].contains('/') || !options.ssh_options.is_empty())
        {
            return Err(Invalid(
                "cluster settings cannot choose a command line; put it under [sources.commands] \
                 in the nodes' configuration, and give its name as the target"
                    .into(),
            ));
        }
        let is_allowed = |c: char| c.is_ascii_alphanumeric() || "@._-:".contains(c);
        if let Some(host) = &options.ssh
            && (host.is_empty() || host.starts_with('-') || !host.chars().all(is_allowed))
        {
            return Err(Invalid("ssh must be HOST or USER@HOST".into()));
        }
        Ok(Command { argv, options })
    }

    /// Returns the host on which the command runs, unless it is this one.
    pub(crate) fn host(&self) -> Option<&str> {
        self.options.ssh.as_deref()?.rsplit('@').next()
    }

    /// Returns the program's file name.
    pub(crate) fn name(&self) -> Option<&str> {
        self.argv[0].rsplit('/').next()
    }

    /// Runs the command. Any exit status of the command itself is a success.
    pub(crate) async fn output(&self, env: &Env) -> Result<Output, RunError> {
        let Some(destination) = &self.options.ssh else {
            return env.output(&self.argv).await;
        };
        let quote = |word: &String| format!("'{}'", word.replace('\'', r"'\''"));
        let remote: Vec<_> = env.permit(&self.argv)?.iter().map(quote).collect();

        let mut argv = Vec::from(["ssh", "-T", "-o", "BatchMode=yes"].map(String::from));
        argv.extend_from_slice(&self.options.ssh_options);
        argv.extend(["--".into(), destination.clone(), remote.join(" ")]);
        let output = env.output(&argv).await?;
        if output.status.code() == Some(SSH_FAILED) {
            return Err(RunError::Ssh {
                destination: destination.clone(),
                stderr: message(&output),
            });
        }
        Ok(output)
    }
}

/// Describes a command that did not succeed.
pub(crate) fn failure(output: &Output) -> RunError {
    peermon_outbound::command::Error::Status(output.status, message(output)).into()
}

fn message(output: &Output) -> String {
    crate::polling::buffer::one_line(&String::from_utf8_lossy(&output.stderr))
}

/// Splits a command line at spaces outside single or double quotes.
fn split(line: &str) -> Result<Vec<String>, DefinitionError> {
    let mut words = Vec::new();
    let mut word = None::<String>;
    let mut quote = None;
    for character in line.chars() {
        match (quote, character) {
            (Some(open), _) if open == character => quote = None,
            (None, '\'' | '"') => {
                quote = Some(character);
                word.get_or_insert_default();
            }
            (None, _) if character.is_whitespace() => words.extend(word.take()),
            _ => word.get_or_insert_default().push(character),
        }
    }
    if quote.is_some() {
        return Err(Invalid("the command has an unclosed quote".into()));
    }
    words.extend(word);
    Ok(words)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn quotes_group_words() {
        let words = split(r#" a  'b "c' d"'e" '' "#).expect("a valid line");
        assert_eq!(words, ["a", "b \"c", "d'e", ""]);
        assert!(split("a 'b").is_err());
    }
}
