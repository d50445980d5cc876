//! Finds the daemon and connects to it.

use crate::Failure;
use crate::cli::ConnectArgs;
use peermon_agent::PID;
use peermon_agent::config::DefaultPaths;
use peermon_api::Error;
use peermon_client::{AdminKey, Client, Target, Timeouts};
use std::path::Path;
use std::time::{Duration, Instant};

/// Environment variable equivalent to `--api`.
const API_ENV: &str = "PEERMON_API";
/// Time to wait in case a daemon was launched just before this command.
const STARTUP_GRACE: Duration = Duration::from_millis(500);
/// Time to wait for a daemon that is known to be starting.
const STARTUP_TIMEOUT: Duration = Duration::from_secs(5);
/// Environment variable holding the API token, as an alternative to `--token-file`.
const TOKEN_ENV: &str = "PEERMON_TOKEN";
/// Environment variable holding an administrator key, or the name of its file.
const ADMIN_KEY_ENV: &str = "PEERMON_ADMIN_KEY";
/// Size of a key file, including comments.
const KEY_FILE_BYTES_MAX: u64 = 4096;

/// Returns a client for the configured daemon, or for the first one at a default location.
pub(crate) fn connect(connection: &ConnectArgs) -> Result<Client, Failure> {
    let target = find_target(connection).map_err(|error| match peermon_client::trust::candidate() {
        Some(user) if matches!(error, Error::Unavailable(_)) => Failure::new(format!(
            "you have no daemon here, but {user} has one; to use it, run `peermon deploy trust {user}`"
        )),
        _ => error.into(),
    });
    client(connection, target?, Timeouts::default())
}

/// Like [`connect`], but does not wait for a daemon to start, and limits requests to `timeout`.
pub(crate) fn connect_with_timeout(
    connection: &ConnectArgs,
    timeout: Duration,
) -> Result<Client, Failure> {
    let environment = std::env::var(API_ENV).ok();
    let target = Target::find(
        connection.api.as_deref(),
        environment.as_deref(),
        &Target::defaults(),
    )?;
    let timeouts = Timeouts {
        connect: timeout,
        response: timeout,
        ..Timeouts::default()
    };
    client(connection, target, timeouts)
}

/// Like [`connect`], but returns `None` if no daemon is configured or found.
pub(crate) fn connect_if_running(connection: &ConnectArgs) -> Result<Option<Client>, Failure> {
    match find_target(connection) {
        Ok(target) => Ok(Some(client(connection, target, Timeouts::default())?)),
        Err(Error::Unavailable(_)) => Ok(None),
        Err(e) => Err(e.into()),
    }
}

fn client(connection: &ConnectArgs, target: Target, timeouts: Timeouts) -> Result<Client, Failure> {
    let client = Client::with_timeouts(target, token(connection)?, timeouts)?;
    let client = client
        .with_admin_key(admin_key(connection)?)
        .with_editors(crate::edits::EDITORS);
    Ok(client.with_ca_file(connection.ca_file.clone()))
}

/// Locates the daemon, blocking for up to [`STARTUP_TIMEOUT`] if it is still starting.
fn find_target(connection: &ConnectArgs) -> Result<Target, Error> {
    let environment = std::env::var(API_ENV).ok();
    let started = Instant::now();
    loop {
        let found = Target::find(
            connection.api.as_deref(),
            environment.as_deref(),
            &Target::defaults(),
        );
        if !matches!(found, Err(Error::Unavailable(_)))
            || started.elapsed()
                >= if is_daemon_starting() {
                    STARTUP_TIMEOUT
                } else {
                    STARTUP_GRACE
                }
        {
            return found;
        }
        std::thread::sleep(STARTUP_GRACE / 10);
    }
}

/// Returns whether this user's daemon has just written its PID file, which precedes API startup.
fn is_daemon_starting() -> bool {
    let file = DefaultPaths::for_current_user().own_state_dir().join(PID);
    let modified = std::fs::metadata(&file).and_then(|m| m.modified());
    let is_running = || {
        std::fs::read_to_string(&file).is_ok_and(|pid| Path::new("/proc").join(pid.trim()).exists())
    };
    modified.is_ok_and(|at| at.elapsed().is_ok_and(|age| age < STARTUP_TIMEOUT)) && is_running()
}

fn token(connection: &ConnectArgs) -> Result<Option<String>, Failure> {
    match &connection.token_file {
        Some(file) => read_token_file(file).map(Some),
        None => Ok(std::env::var(TOKEN_ENV).ok().filter(|t| !t.is_empty())),
    }
}

/// Returns the administrator key. A flag takes precedence over the environment.
fn admin_key(connection: &ConnectArgs) -> Result<Option<AdminKey>, Failure> {
    if let Some(file) = &connection.admin_key {
        if file.to_string_lossy().starts_with(AdminKey::PREFIX) {
            return Err(Failure::new(format!(
                "--admin-key takes the name of a file, because other users can see arguments; to \
                 pass the key itself, set {ADMIN_KEY_ENV}"
            )));
        }
        return read_admin_key(file, &format!("the key file {}", file.display())).map(Some);
    }

    let value = std::env::var(ADMIN_KEY_ENV).unwrap_or_default();
    if value.is_empty() || connection.token_file.is_some() {
        return Ok(None);
    }
    match value.parse() {
        Ok(key) => Ok(Some(key)),
        Err(error) if value.trim().starts_with(AdminKey::PREFIX) => {
            Err(Failure::new(format!("invalid {ADMIN_KEY_ENV}: {error}")))
        }
        // The value is not quoted, because it may be a damaged key.
        Err(_) => {
            let description = format!("the key file named by {ADMIN_KEY_ENV}");
            read_admin_key(Path::new(&value), &description).map(Some)
        }
    }
}

fn read_admin_key(file: &Path, description: &str) -> Result<AdminKey, Failure> {
    let text = std::fs::File::open(file)
        .and_then(|file| peermon_model::text::read(file, KEY_FILE_BYTES_MAX))
        .map_err(|error| Failure::new(format!("cannot read {description}: {error}")))?;
    text.parse()
        .map_err(|error| Failure::new(format!("{description} is invalid: {error}")))
}

/// Reads an API token from the first line of `file` that is not blank.
pub(crate) fn read_token_file(file: &Path) -> Result<String, Failure> {
    let path = file.display();
    let text = std::fs::read(file).and_then(|bytes| peermon_model::text::decode(&bytes));
    let text = text.map_err(|e| {
        Failure::new(format!(
            "cannot read the token file {path}: {e}; check --token-file"
        ))
    })?;

    match text.lines().map(str::trim).find(|line| !line.is_empty()) {
        Some(line) => Ok(line.to_string()),
        None => Err(Failure::new(format!(
            "the token file {path} is empty; write a long random token to it"
        ))),
    }
}

/// Returns the name of the node that the client is connected to.
pub(crate) fn local_node(client: &dyn peermon_api::Connection) -> Result<String, Failure> {
    let status = peermon_api::report::<peermon_api::Status>(client, None)?;
    Ok(status.name.to_string())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn client_defaults_include_the_daemons_default_socket() {
        let socket = Target::Unix(DefaultPaths::for_current_user().socket);
        assert!(Target::defaults().contains(&socket), "{socket}");
    }
}
