//! Looks up users through the C library (NSS), which may ask LDAP or SSSD and block for minutes.
//!
//! Lookups run in the background. A directory that is down often says that a user does not exist,
//! so a name is only ever replaced by another name, and is kept across restarts.

use super::{number, read_passwd};
use crate::limits::{
    DIRECTORY_LOOKUPS_MAX, DIRECTORY_NAME_INTERVAL, DIRECTORY_PATIENCE, DIRECTORY_USERS_MAX,
    USER_NAMES_INTERVAL,
};
use peermon_host::pool::Pool;
use std::collections::HashMap;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Condvar, LazyLock, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

/// The file in the state directory. Its lines are the first three fields of `/etc/passwd`.
const FILE: &str = "user-names";
/// Time after which a lookup that has failed is repeated.
const RETRY_INTERVAL: Duration = Duration::from_secs(10);

/// The directory of this process.
pub(super) static SYSTEM: LazyLock<Directory> = LazyLock::new(|| {
    Directory::new(|uid| Ok(nix::unistd::User::from_uid(uid.into())?.map(|user| user.name)))
});

/// Loads the names that a directory service has given earlier, and saves new ones in `state_dir`.
pub fn keep_user_names_in(state_dir: &Path) {
    SYSTEM.keep_in(state_dir.join(FILE));
}

type Lookup = dyn Fn(u32) -> io::Result<Option<String>> + Send + Sync;

/// A cache of a user database. Clones share it.
#[derive(Clone)]
pub(super) struct Directory(Arc<Shared>);

struct Shared {
    lookup: Box<Lookup>,
    pool: Pool,
    users: Mutex<HashMap<u32, User>>,
    answered: Condvar,
    /// Is locked while it is written.
    file: Mutex<Option<PathBuf>>,
}

struct User {
    /// The name or, if the user has none, the number. `None` until that is known.
    name: Option<Arc<str>>,
    first_asked: Instant,
    /// When to look the user up again, or `None` during a lookup.
    due: Option<Instant>,
}

impl Directory {
    fn new(lookup: impl Fn(u32) -> io::Result<Option<String>> + Send + Sync + 'static) -> Self {
        Directory(Arc::new(Shared {
            lookup: Box::new(lookup),
            pool: Pool::new("peermon-users"),
            users: Mutex::default(),
            answered: Condvar::new(),
            file: Mutex::default(),
        }))
    }

    fn keep_in(&self, file: PathBuf) {
        let now = Instant::now();
        let saved = read_passwd(&file).into_iter().take(DIRECTORY_USERS_MAX);
        lock(&self.0.users).extend(saved.map(|(uid, name)| (uid, User::new(Some(name), now))));
        *lock(&self.0.file) = Some(file);
    }

    /// Returns the UID of a user who has been looked up.
    pub(super) fn known_id(&self, name: &str) -> Option<u32> {
        let users = lock(&self.0.users);
        let mut all = users.iter();
        all.find_map(|(uid, user)| (user.name.as_deref() == Some(name)).then_some(*uid))
    }

    /// Implements [`super::UserNames::name`]. The first call for a user blocks for up to `wait`, and
    /// subtracts the time that it has taken.
    pub(super) fn name(&self, uid: u32, now: Instant, wait: &mut Duration) -> Option<Arc<str>> {
        let mut users = lock(&self.0.users);
        let is_new = !users.contains_key(&uid);
        if is_new && users.len() >= DIRECTORY_USERS_MAX {
            // The user who has been due for longest is the one who was seen longest ago.
            let idle = users
                .iter()
                .filter_map(|(uid, user)| Some((user.due?, *uid)));
            let (_, oldest) = idle.min()?;
            users.remove(&oldest);
        }

        let user = users.entry(uid).or_insert_with(|| User::new(None, now));
        if user.due.take_if(|due| *due <= now).is_some() {
            let directory = self.clone();
            self.0.pool.submit(move || directory.look_up(uid));
        }
        if user.due.is_none() {
            self.0.pool.grow_if_stalled(now, DIRECTORY_LOOKUPS_MAX);
        }
        if user.name.is_none() && now.duration_since(user.first_asked) >= DIRECTORY_PATIENCE {
            tracing::warn!(
                uid,
                "cannot look up a user, so recording the number; check `getent passwd`"
            );
            user.name = Some(number(uid));
        }

        if is_new {
            let started = Instant::now();
            let is_pending =
                |users: &mut HashMap<u32, User>| users.get(&uid).is_some_and(|u| u.due.is_none());
            let result = self.0.answered.wait_timeout_while(users, *wait, is_pending);
            users = result.unwrap_or_else(PoisonError::into_inner).0;
            *wait = wait.saturating_sub(started.elapsed());
        }
        users.get(&uid)?.name.clone()
    }

    fn look_up(&self, uid: u32) {
        let answer = (self.0.lookup)(uid);
        let mut users = lock(&self.0.users);
        let Some(user) = users.get_mut(&uid) else {
            return;
        };

        let mut is_renamed = false;
        let pause = match answer {
            Ok(Some(name)) => {
                let name: Arc<str> = name
                    .replace(|c: char| c == ':' || c.is_control(), "_")
                    .into();
                is_renamed = user.name.replace(Arc::clone(&name)) != Some(name);
                DIRECTORY_NAME_INTERVAL
            }
            Ok(None) => {
                user.name.get_or_insert_with(|| number(uid));
                USER_NAMES_INTERVAL
            }
            Err(error) => {
                tracing::debug!(uid, %error, "cannot look up a user");
                RETRY_INTERVAL
            }
        };
        user.due = Some(Instant::now() + pause);
        drop(users);
        self.0.answered.notify_all();

        if is_renamed {
            self.save();
        }
    }

    fn save(&self) {
        let file = lock(&self.0.file);
        let Some(file) = file.as_ref() else {
            return;
        };
        let line = |(uid, user): (&u32, &User)| {
            let name = user.name.as_ref().filter(|name| **name != number(*uid))?;
            Some(format!("{name}:x:{uid}\n"))
        };
        let text: String = lock(&self.0.users).iter().filter_map(line).collect();
        if let Err(error) = peermon_localfile::write_durably(file, text.as_bytes()) {
            tracing::warn!(file = %file.display(), %error, "cannot save the names of users");
        }
    }
}

impl User {
    fn new(name: Option<Arc<str>>, now: Instant) -> Self {
        User {
            name,
            first_asked: now,
            due: Some(now),
        }
    }
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

#[cfg(test)]
mod tests {
    use super::*;
    use peermon_testbed::until;
    use std::sync::mpsc::{Sender, channel};

    const UID: u32 = 41001;

    type Answer = io::Result<Option<String>>;

    /// Returns a directory whose lookups block until the test answers them.
    fn scripted() -> (Directory, Sender<Answer>) {
        let (sender, answers) = channel();
        let answers = Mutex::new(answers);
        let lookup = move |_| lock(&answers).recv().unwrap_or(Ok(None));
        (Directory::new(lookup), sender)
    }

    fn name_after(directory: &Directory, time: Duration) -> Option<String> {
        let name = directory.name(UID, Instant::now() + time, &mut Duration::default());
        name.map(|name| name.to_string())
    }

    /// Answers the lookup in progress, and returns the name.
    fn answer(directory: &Directory, sender: &Sender<Answer>, answer: Answer) -> Option<String> {
        sender.send(answer).expect("it succeeds");
        until("the answer", || {
            Ok(lock(&directory.0.users)[&UID].due.is_some())
        })
        .expect("it succeeds");
        name_after(directory, Duration::ZERO)
    }

    #[test]
    fn slow_or_failing_directory_gives_no_number_before_the_name() {
        let (directory, sender) = scripted();
        assert_eq!(name_after(&directory, Duration::ZERO), None);
        let failure = Err(io::ErrorKind::TimedOut.into());
        assert_eq!(answer(&directory, &sender, failure), None);

        assert_eq!(name_after(&directory, RETRY_INTERVAL), None);
        let name = answer(&directory, &sender, Ok(Some("ada".into())));
        assert_eq!(name.as_deref(), Some("ada"));
        assert_eq!(directory.known_id("ada"), Some(UID));
    }

    #[test]
    fn number_is_used_for_an_unknown_user_or_after_a_long_silence() {
        let (directory, sender) = scripted();
        name_after(&directory, Duration::ZERO);
        let name = answer(&directory, &sender, Ok(None));
        assert_eq!(name.as_deref(), Some("41001"));

        let (directory, _sender) = scripted();
        name_after(&directory, Duration::ZERO);
        let name = name_after(&directory, DIRECTORY_PATIENCE);
        assert_eq!(name.as_deref(), Some("41001"));
    }

    #[test]
    fn name_outlasts_a_restart_during_an_outage() {
        let state = tempfile::tempdir().expect("it succeeds");
        let file = state.path().join(FILE);
        let (directory, sender) = scripted();
        directory.keep_in(file.clone());
        name_after(&directory, Duration::ZERO);
        answer(&directory, &sender, Ok(Some("ada".into())));
        until("the file", || Ok(file.exists())).expect("it succeeds");

        let (directory, sender) = scripted();
        directory.keep_in(file);
        let name = name_after(&directory, Duration::ZERO);
        assert_eq!(name.as_deref(), Some("ada"));
        let name = answer(&directory, &sender, Ok(None));
        assert_eq!(name.as_deref(), Some("ada"));
    }
}
