//! The one other user whose daemons this user's clients use.

use crate::Target;
use crate::target::is_private;
use nix::unistd::User;
use peermon_api::{LOCAL_PARENT, local_socket};
use std::os::unix::fs::OpenOptionsExt;
use std::os::unix::net::UnixStream;
use std::path::PathBuf;
use std::{env, fs, io};

/// Returns the name of a user of this machine.
pub fn user_name(uid: u32) -> Option<String> {
    Some(User::from_uid(uid.into()).ok()??.name)
}

/// Returns the socket of the trusted user's daemon.
pub fn target() -> Option<Target> {
    let file = file().filter(|file| is_private(file, None))?;
    let name = peermon_model::text::decode(&fs::read(file).ok()?).ok()?;
    let user = User::from_name(name.trim()).ok()??;
    Some(Target::Unix(local_socket(user.uid.as_raw())))
}

/// Trusts `user`, or nobody.
///
/// # Errors
///
/// Fails if there is no such user, or if the choice cannot be stored where only this user can change it.
pub fn set(user: Option<&str>) -> io::Result<()> {
    let file = file().ok_or(io::Error::other("you have no home directory"))?;
    let failure = |error| io::Error::other(format!("cannot write {}: {error}", file.display()));
    let Some(user) = user else {
        return if file.exists() {
            fs::remove_file(&file).map_err(failure)
        } else {
            Ok(())
        };
    };
    if !matches!(User::from_name(user), Ok(Some(_))) {
        return Err(io::Error::other(format!(
            "this machine has no user {user:?}"
        )));
    }
    let write = || {
        file.parent().map_or(Ok(()), fs::create_dir_all)?;
        let mut opened = fs::File::options()
            .write(true)
            .create(true)
            .truncate(true)
            .mode(0o600)
            .open(&file)?;
        io::Write::write_all(&mut opened, format!("{user}\n").as_bytes())
    };
    write().map_err(failure)?;
    match is_private(&file, None) {
        true => Ok(()),
        false => Err(io::Error::other(format!(
            "another user can replace {}, so it is ignored",
            file.display()
        ))),
    }
}

/// Returns another user whose deployment has a daemon on this machine.
pub fn candidate() -> Option<String> {
    let own = rustix::process::geteuid().as_raw();
    let directories = fs::read_dir(LOCAL_PARENT).ok()?.flatten();
    let users = directories.filter_map(|entry| {
        entry
            .file_name()
            .to_str()?
            .strip_prefix("peermon-")?
            .parse()
            .ok()
    });
    let has_daemon = |uid: &u32| {
        let socket = local_socket(*uid);
        *uid != own && is_private(&socket, Some(*uid)) && UnixStream::connect(socket).is_ok()
    };
    users.filter(has_daemon).find_map(user_name)
}

fn file() -> Option<PathBuf> {
    let configured = env::var_os("XDG_CONFIG_HOME")
        .map(PathBuf::from)
        .filter(|path| path.is_absolute());
    let directory = configured.or_else(|| Some(env::home_dir()?.join(".config")))?;
    Some(directory.join("peermon/trusted-user"))
}
