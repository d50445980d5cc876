//! An SSH server on every testbed host, with matching client configuration.

use anyhow::{Context, Result, ensure};
use peermon_testbed::{Cluster, Host, Process, find_program, wait_for};
use rustix::process::{Pid, Signal, kill_process};
use std::fs;
use std::os::unix::fs::{PermissionsExt, symlink};
use std::path::{Path, PathBuf};
use std::process::{Command, Output, Stdio};
use std::time::Duration;

pub(crate) const BINARY: &str = env!("CARGO_BIN_EXE_peermon");
/// The packaged ClusterShell group source.
const GROUP_SOURCE: &str = concat!(
    env!("CARGO_MANIFEST_DIR"),
    "/../../packaging/clustershell/peermon.conf"
);
/// The guide whose ssh_config example is tested.
const PLACEMENT_GUIDE: &str = concat!(
    env!("CARGO_MANIFEST_DIR"),
    "/../../docs/guides/placement.md"
);

/// The programs that `make deps` has unpacked.
const CURRENT_OPENSSH: &str = concat!(env!("CARGO_TARGET_TMPDIR"), "/openssh/bin");
/// The accounts besides root, by user ID. The daemons know them only by that.
pub(crate) const USERS: [u32; 2] = [61001, 61002];

/// The version of ssh and sshd.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum OpenSsh {
    /// That of the system.
    Installed,
    /// That of Debian unstable, which has other messages, and blocks an address after failed logins.
    Current,
}

impl OpenSsh {
    pub(crate) fn is_available_or_skip(self) -> bool {
        let is_available = self.program("sshd").is_ok_and(|path| path.exists());
        if !is_available {
            peermon_testbed::skip("this OpenSSH is missing; run `make deps`");
        }
        is_available
    }

    fn program(self, name: &str) -> Result<PathBuf> {
        match self {
            OpenSsh::Installed => find_program(name),
            OpenSsh::Current => Ok(Path::new(CURRENT_OPENSSH).join(name)),
        }
    }
}

/// Ends a command that hangs. One can span several waits of a test, or the pauses after failed logins.
const TIMEOUT_SECONDS: &str = "300";

/// Runs commands on the first host with SSH access to all hosts. Stops the servers on drop.
pub(crate) struct SshEnv {
    directory: PathBuf,
    socket: PathBuf,
    version: OpenSsh,
    binary: PathBuf,
    /// With their names.
    hosts: Vec<(Host, String)>,
    servers: Vec<Process>,
}

impl SshEnv {
    /// Generates keys and starts an SSH server on every host.
    pub(crate) fn start(cluster: &Cluster) -> Result<SshEnv> {
        SshEnv::start_with(cluster, OpenSsh::Installed, BINARY.as_ref())
    }

    /// Like [`SshEnv::start`], with this version of ssh and this executable of peermon.
    pub(crate) fn start_with(cluster: &Cluster, version: OpenSsh, binary: &Path) -> Result<SshEnv> {
        let directory = cluster.directory.path().join("ssh");
        fs::create_dir(&directory).context("creating a directory")?;
        let hosts = cluster.testbed.hosts();
        let mut env = SshEnv {
            directory,
            socket: cluster.daemons[0].socket(),
            version,
            binary: binary.into(),
            hosts: hosts
                .iter()
                .cloned()
                .zip(cluster.daemons.iter().map(|d| d.name().into()))
                .collect(),
            servers: Vec::new(),
        };

        // sshd needs its privilege separation directory, which its service normally creates.
        fs::create_dir_all("/run/sshd").context("creating /run/sshd")?;

        env.generate_key("login")?;
        let mut known_hosts = String::new();
        let mut etc_hosts = "127.0.0.1 localhost\n".to_string();
        for (host, daemon) in hosts.iter().zip(&cluster.daemons) {
            let name = daemon.name();
            let address = host.address();
            env.generate_key(name)?;
            let public = env.read(&format!("{name}.pub"))?;
            known_hosts += &format!("{name},{address},best,best-train {public}");
            etc_hosts += &format!("{address} {name}\n");
        }
        env.write("known", &known_hosts)?;
        env.write("hosts", &etc_hosts)?;
        env.add_users()?;

        let mut config = documented_ssh_config()?;
        config += &format!(
            "Match !localuser root\n    IdentityFile {}\n",
            env.path("shared-login")
        );
        config += &format!(
            "Host *\n    IdentityFile {0}/login\n    UserKnownHostsFile {0}/known\n    \
                 GlobalKnownHostsFile /dev/null\n    StrictHostKeyChecking yes\n    LogLevel \
                 ERROR\n    IdentitiesOnly yes\n",
            env.directory.display()
        );
        env.write("config", &config)?;

        env.install_programs()?;
        for index in 0..env.hosts.len() {
            let server = env.start_sshd(index)?;
            env.servers.push(server);
        }
        Ok(env)
    }

    /// Stops the SSH server of the host with this index. Its sessions go on.
    pub(crate) fn stop_server(&mut self, index: usize) {
        self.servers[index].stop();
    }

    pub(crate) fn restart_server(&mut self, index: usize) -> Result<()> {
        self.stop_server(index);
        self.servers[index] = self.start_sshd(index)?;
        Ok(())
    }

    /// Runs a script in the mount namespace of the logins to the host with this index.
    pub(crate) fn on_server(&self, index: usize, script: &str) -> Result<()> {
        let target = self.servers[index].id().to_string();
        let mut enter = Command::new("nsenter");
        let status = enter
            .args(["-m", "-t", &target, "sh", "-ec", script])
            .status()?;
        ensure!(status.success(), "{script}");
        Ok(())
    }

    /// Puts settings for all hosts before those of ssh's configuration.
    pub(crate) fn configure(&self, settings: &str) -> Result<()> {
        self.write("config", &format!("{settings}\n{}", self.read("config")?))
    }

    /// Sends a signal to the SSH server of the host with this index.
    pub(crate) fn signal_server(&self, index: usize, signal: Signal) -> Result<()> {
        Ok(kill_process(Pid::from_child(&self.servers[index]), signal)?)
    }

    /// Sets root's login shell and home directory on all hosts.
    pub(crate) fn set_login(&self, shell: &Path, home: &str) -> Result<()> {
        let accounts = fs::read_to_string("/etc/passwd")?;
        let others = accounts.lines().filter(|line| !line.starts_with("root:"));
        let others = Vec::from_iter(others).join("\n");
        let root = format!("root:x:0:0::{home}:{}", shell.display());
        self.write("passwd", &format!("{root}\n{others}\n"))
    }

    /// Returns the path of a file in the temporary directory.
    pub(crate) fn path(&self, name: &str) -> String {
        self.directory.join(name).display().to_string()
    }

    /// Builds a command that runs on the first host and uses that host's daemon.
    pub(crate) fn command(&self, args: &[&str]) -> Command {
        self.command_on(0, args)
    }

    /// Like [`SshEnv::command`], on the host with this index. It still uses the first daemon.
    pub(crate) fn command_on(&self, index: usize, args: &[&str]) -> Command {
        let path = format!(
            "{}:/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin",
            self.path("bin")
        );
        let mut command = self.host_command(index);
        // `env` resolves the program with the new PATH.
        command
            .arg("/usr/bin/env")
            .arg(format!("PATH={path}"))
            .arg(format!("PEERMON_API={}", self.socket.display()));
        command
            .arg(format!("CLUSTERSHELL_CFGDIR={}", self.path("clustershell")))
            .arg(format!("HOME={}", self.directory.display()));
        // Turn a hang into a failure that includes the output so far.
        command
            .args(["timeout", "--kill-after=5", TIMEOUT_SECONDS])
            .args(args)
            .stdin(Stdio::null());
        command
    }

    /// Builds a command prefix that runs on a host with a private host name, `/etc/hosts` and `/etc/passwd`.
    fn host_command(&self, index: usize) -> Command {
        let (host, name) = &self.hosts[index];
        let mut command = host.command("/usr/bin/unshare");
        let script = format!(
            "hostname {name} && mount --bind {} /etc/hosts && mount --bind {} /etc/passwd && exec \"$@\"",
            self.path("hosts"),
            self.path("passwd")
        );
        command.args(["-u", "/bin/sh", "-c", &script, "sh"]);
        command
    }

    /// Runs a command to completion.
    pub(crate) fn output(&self, args: &[&str]) -> Result<Output> {
        self.command(args)
            .output()
            .with_context(|| format!("running {args:?}"))
    }

    /// Runs a command that must succeed and returns its standard output.
    pub(crate) fn run(&self, args: &[&str]) -> Result<String> {
        let out = self.output(args)?;
        let stdout = String::from_utf8_lossy(&out.stdout);
        let stderr = String::from_utf8_lossy(&out.stderr);
        ensure!(
            out.status.success(),
            "{args:?} failed ({}):\n{stdout}{stderr}",
            out.status
        );
        Ok(stdout.into_owned())
    }

    pub(crate) fn read(&self, name: &str) -> Result<String> {
        fs::read_to_string(self.path(name)).with_context(|| format!("reading {name}"))
    }

    fn write(&self, name: &str, text: &str) -> Result<()> {
        fs::write(self.path(name), text).with_context(|| format!("writing {name}"))
    }

    /// Adds [`USERS`]. They share a copy of the key, which ssh accepts because they do not own it.
    fn add_users(&self) -> Result<()> {
        self.write("shared-login", &self.read("login")?)?;
        let mut accounts = fs::read_to_string("/etc/passwd").context("reading /etc/passwd")?;
        for user in USERS {
            let home = self.path(&user.to_string());
            fs::create_dir(&home)?;
            std::os::unix::fs::chown(&home, Some(user), Some(user))?;
            accounts += &format!("user{user}:*:{user}:{user}::{home}:/bin/sh\n");
        }
        self.write("passwd", &accounts)
    }

    fn generate_key(&self, name: &str) -> Result<()> {
        let out = Command::new(find_program("ssh-keygen")?)
            .args([
                "-q",
                "-t",
                "ed25519",
                "-N",
                "",
                "-C",
                name,
                "-f",
                &self.path(name),
            ])
            .output();
        let out = out.context("running ssh-keygen")?;
        ensure!(
            out.status.success(),
            "ssh-keygen: {}",
            String::from_utf8_lossy(&out.stderr)
        );
        Ok(())
    }

    /// Installs an ssh wrapper, links to the executable and the ClusterShell configuration.
    fn install_programs(&self) -> Result<()> {
        let bin = self.directory.join("bin");
        fs::create_dir(&bin).context("creating a directory")?;
        let ssh = format!(
            "#!/bin/sh\nexec {} -F {} \"$@\"\n",
            self.version.program("ssh")?.display(),
            self.path("config")
        );
        self.write("bin/ssh", &ssh)?;
        fs::set_permissions(bin.join("ssh"), fs::Permissions::from_mode(0o755))
            .context("making ssh executable")?;
        for name in ["peermon", "smarterssh", "autompigen"] {
            symlink(&self.binary, bin.join(name)).context("linking")?;
        }

        fs::create_dir_all(self.directory.join("clustershell/groups.conf.d"))
            .context("creating a directory")?;
        self.write(
            "clustershell/groups.conf",
            "[Main]\ndefault: live\nconfdir: $CFGDIR/groups.conf.d\n",
        )?;
        fs::copy(
            GROUP_SOURCE,
            self.directory
                .join("clustershell/groups.conf.d/peermon.conf"),
        )
        .context("copying the group source")?;
        Ok(())
    }

    /// Starts sshd on a host and waits until it listens.
    ///
    /// `SHLVL=1` stops bash from reading `.bashrc`, which can print errors during concurrent logins
    /// to the shared home directory.
    fn start_sshd(&self, index: usize) -> Result<Process> {
        let (host, name) = &self.hosts[index];
        let mut config = format!(
            "ListenAddress {}\nHostKey {}\nAuthorizedKeysFile {}\nStrictModes no\nUsePAM \
             no\nPidFile none\nPermitRootLogin yes\nPasswordAuthentication no\nSetEnv SHLVL=1\n",
            host.address(),
            self.path(name),
            self.path("login.pub")
        );
        if self.version == OpenSsh::Current {
            config += &format!("SshdSessionPath {CURRENT_OPENSSH}/sshd-session\n");
            config += &format!("SshdAuthPath {CURRENT_OPENSSH}/sshd-auth\n");
        }
        let file = format!("{name}.sshd");
        self.write(&file, &config)?;

        let log =
            fs::File::create(self.path(&format!("{name}.log"))).context("creating the log")?;
        let mut command = self.host_command(index);
        command
            .arg(self.version.program("sshd")?)
            .args(["-D", "-e", "-f", &self.path(&file)]);
        command
            .stdin(Stdio::null())
            .stdout(Stdio::null())
            .stderr(log);
        let server = Process::spawn(&mut command)?;

        wait_for("the ssh server", Duration::from_secs(60), || {
            let log = self
                .read(&format!("{name}.log"))
                .map_err(|e| e.to_string())?;
            if log.contains("Server listening") {
                Ok(())
            } else {
                Err(log)
            }
        })?;
        Ok(server)
    }
}

/// Extracts the ssh_config example from the placement guide.
fn documented_ssh_config() -> Result<String> {
    let guide = fs::read_to_string(PLACEMENT_GUIDE).context("reading docs/guides/placement.md")?;
    let (_, rest) = guide
        .split_once("```ssh_config\n")
        .context("the guide has no ssh_config block")?;
    let (entries, _) = rest
        .split_once("```")
        .context("unterminated ssh_config block")?;
    Ok(entries.to_string())
}
