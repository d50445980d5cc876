//! Replaces the installed executable with a release that has passed its trial, so that the
//! command-line tools are updated too. The daemon runs the release whether or not this succeeds.

use crate::launch;
use peermon_outbound::command;
use peermon_runtime::{blocking, rename_durably};
use std::fs;
use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};
use std::time::Duration;

/// Commands that take a path, and exit with 0 if a package owns it and with 1 if none does.
const PACKAGE_QUERIES: [&[&str]; 4] = [
    &["dpkg-query", "--search"],
    &["rpm", "--query", "--file"],
    &["pacman", "--query", "--owns"],
    &["apk", "info", "--who-owns"],
];
const QUERY_TIMEOUT: Duration = Duration::from_mins(1);

/// Copies `release` over the installed executable. `suffix` makes the temporary file unique.
pub(crate) async fn replace(release: PathBuf, suffix: String) {
    let Some(installed) = launch::installed_executable() else {
        return;
    };
    let path = installed.display().to_string();
    let result = async {
        require_unowned(&installed).await?;
        let copy = blocking(move || copy_over(&release, &installed, &suffix));
        let copied = copy.await.map_err(|error| error.to_string())?;
        copied.map_err(|error| error.to_string())
    };
    match result.await {
        Ok(()) => tracing::info!(path, "replaced the installed executable"),
        Err(reason) => tracing::info!(path, reason, "left the installed executable unchanged"),
    }
}

/// Fails if a package owns `path`, or if a package manager cannot say.
async fn require_unowned(path: &Path) -> Result<(), String> {
    let path = path.to_str().ok_or("the path is not UTF-8")?;
    // With a merged /usr, a package may list /usr/bin/peermon as /bin/peermon.
    let alias = path.strip_prefix("/usr").filter(|p| p.starts_with('/'));
    let paths: Vec<_> = [path].into_iter().chain(alias).collect();

    for query in PACKAGE_QUERIES {
        for path in &paths {
            let mut argv: Vec<_> = query.iter().map(ToString::to_string).collect();
            argv.push((*path).into());
            match command::output(&argv, &[], &[], QUERY_TIMEOUT).await {
                Ok(output) if output.status.code() == Some(1) => {}
                Ok(output) if output.status.success() => return Err("a package owns it".into()),
                Ok(output) => return Err(format!("{} failed ({})", query[0], output.status)),
                Err(command::Error::Start(_, error)) if error.kind() == ErrorKind::NotFound => {}
                Err(error) => return Err(error.to_string()),
            }
        }
    }
    Ok(())
}

fn copy_over(release: &Path, installed: &Path, suffix: &str) -> io::Result<()> {
    let temporary = installed.with_file_name(format!(".peermon-{suffix}.new"));
    let permissions = fs::metadata(installed)?.permissions();
    let result = fs::copy(release, &temporary)
        .and_then(|_| fs::set_permissions(&temporary, permissions))
        .and_then(|()| rename_durably(&temporary, installed));
    if result.is_err() {
        fs::remove_file(&temporary).ok();
    }
    result
}
