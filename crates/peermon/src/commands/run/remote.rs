//! The commands that ssh runs on a node. They work in POSIX shells, csh and fish.

use peermon_collector::RunMarker;
use std::os::unix::fs::MetadataExt;
use std::path::PathBuf;

/// What `job.sh` writes to standard error every second, to notice that the client has gone.
pub(super) const HEARTBEAT: &[u8] = b"\x1epeermon\x1e";
/// What `job.sh` writes to standard error if the command's own status is that of ssh's errors.
pub(super) const OWN_STATUS_NOTICE: &str = " exited with status 255\n";
/// Comes before the process ID of a detached job's keeper, in a line of output.
pub(super) const KEEPER_PREFIX: &str = "peermon-keeper ";
/// The start of the line that names the output file of a detached job.
pub(super) const OUTPUT_NOTICE: &[u8] = b"peermon: the output is in ";
/// Comes before the name of the file in the output of [`keep_variables`].
pub(super) const VARIABLES_PREFIX: &str = "peermon-variables ";
/// The status that [`cancel`] prints if the user has no process in the job.
pub(in crate::commands) const NO_PROCESS: i32 = 3;
/// The status that [`cancel`] prints if a process survived SIGKILL.
pub(in crate::commands) const PROCESSES_REMAIN: i32 = 4;

const SCRIPT: &str = include_str!("job.sh");
/// csh allows no newline in an argument, so the script travels with escapes.
const LOAD_SCRIPT: &str = r#"eval "$(printf %b "$PEERMON_SCRIPT")""#;

/// A job on one node.
pub(super) struct RemoteJob<'a> {
    pub(super) marker: &'a RunMarker,
    pub(super) directory: &'a str,
    /// The output file of a detached job.
    pub(super) output: Option<&'a str>,
    /// Where the job finds its variables: nowhere if empty, `-` for its input, or a file.
    pub(super) variables: &'a str,
    /// Shell commands that limit the job to its GPUs.
    pub(super) gpu_prefix: &'a str,
    pub(super) command: &'a [String],
}

impl RemoteJob<'_> {
    /// Returns the command that starts and supervises the job.
    pub(super) fn start(&self) -> String {
        // Only a command line needs the user's shell, whose start-up files can be slow.
        let shell = match self.command {
            [line] if !is_plain(line) => "",
            _ => "/bin/sh",
        };
        call(&[
            "start",
            &self.marker.id,
            &self.marker.prefix(),
            &crate::output::sanitise(&self.marker.node),
            self.directory,
            self.output.unwrap_or_default(),
            self.variables,
            shell,
            &format!("{}{}", self.gpu_prefix, command_line(self.command)),
        ])
    }
}

/// Returns the command that ends these jobs, and waits until their processes have gone. It prints a
/// line with each ID and a status.
pub(in crate::commands) fn cancel(ids: &[String]) -> String {
    let ids = ids.iter().map(String::as_str);
    call(&Vec::from_iter(std::iter::once("cancel").chain(ids)))
}

/// Returns the command that saves its input in a private file on the node.
pub(super) fn keep_variables() -> String {
    call(&["keep_variables"])
}

/// Returns the line that a job writes to standard error when it is cancelled.
pub(super) fn cancellation_notice(id: &str) -> String {
    format!("peermon: job {id} was cancelled")
}

/// Builds a shell command. A single argument is used verbatim; several are quoted.
pub(super) fn command_line(command: &[String]) -> String {
    match command {
        [line] => line.clone(),
        words => Vec::from_iter(words.iter().map(|word| quote(word))).join(" "),
    }
}

/// Returns the current directory as the user named it. Its real path may be one that only this
/// machine has, such as the target of an automounter's link.
pub(super) fn current_directory() -> std::io::Result<String> {
    let real = std::env::current_dir()?;
    let identity = |path: &PathBuf| path.metadata().ok().map(|found| (found.dev(), found.ino()));
    let named = std::env::var_os("PWD").map(PathBuf::from);
    let named = named.filter(|path| path.is_absolute() && identity(path) == identity(&real));
    Ok(named.unwrap_or(real).to_string_lossy().into_owned())
}

/// Returns the command that calls a function of the script.
fn call(arguments: &[&str]) -> String {
    let lines = SCRIPT.lines().map(str::trim_start);
    let code = lines.filter(|line| !line.is_empty() && !line.starts_with('#'));
    let escaped = Vec::from_iter(code.map(|line| line.replace('\\', r"\\"))).join(r"\n");
    let variable = format!("PEERMON_SCRIPT={escaped}");

    let shell = ["env", &variable, "/bin/sh", "-c", LOAD_SCRIPT, "peermon"];
    let words = shell.iter().chain(arguments).map(|word| quote(word));
    format!("exec {}", Vec::from_iter(words).join(" "))
}

fn is_plain(word: &str) -> bool {
    let is_safe = |c: char| c.is_ascii_alphanumeric() || "-_./:=,+@%".contains(c);
    !word.is_empty() && word.chars().all(is_safe)
}

fn quote(word: &str) -> String {
    if is_plain(word) {
        return word.into();
    }
    let mut quoted = String::from('\'');
    for character in word.chars() {
        match character {
            // Between single quotes, fish still interprets `\`, and csh `!`.
            '\'' | '\\' | '!' => quoted.extend(['\'', '\\', character, '\'']),
            _ => quoted.push(character),
        }
    }
    quoted + "'"
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::io::{BufRead, BufReader, Read, Write};
    use std::process::{Child, Command, Stdio};

    /// Prints the IDs of three children that are hard to find, and waits.
    const FAMILY: &str = "(setsid sleep 600 & echo $!); (env -i sleep 600 & echo $!); \
                          env -i setsid sleep 600 & echo $!; wait";

    /// Runs a command as sshd does: in a new session, with pipes.
    fn spawn(command: &str) -> Child {
        let mut shell = Command::new("setsid");
        shell.args(["sh", "-c", command]).env("SHELL", "/bin/sh");
        shell.stdin(Stdio::piped()).stdout(Stdio::piped());
        shell.stderr(Stdio::piped()).spawn().expect("a shell")
    }

    fn start(directory: &str, output: Option<&str>, command: &[&str]) -> (String, Child) {
        let marker = RunMarker {
            id: super::super::Accounting::new_id().expect("an ID"),
            node: "n1".into(),
            ..RunMarker::default()
        };
        let job = RemoteJob {
            marker: &marker,
            directory,
            output,
            variables: "",
            gpu_prefix: "",
            command: &Vec::from_iter(command.iter().map(ToString::to_string)),
        };
        let child = spawn(&job.start());
        (marker.id, child)
    }

    fn cancel_status(id: &str) -> i32 {
        let output = spawn(&cancel(&[id.into()])).wait_with_output();
        let line = String::from_utf8(output.expect("an exit").stdout).expect("text");
        let status = line.strip_prefix(id).expect("the ID");
        status.trim().parse().expect("a status")
    }

    fn read_pids(job: &mut Child) -> Vec<String> {
        let lines = BufReader::new(job.stdout.as_mut().expect("a pipe")).lines();
        lines.take(3).map(|line| line.expect("an ID")).collect()
    }

    fn assert_ended(pids: &[String]) {
        assert_eq!(pids.len(), 3);
        for pid in pids {
            let stat = std::fs::read_to_string(format!("/proc/{pid}/stat"));
            assert!(stat.ok().is_none_or(|stat| stat.contains(") Z ")), "{pid}");
        }
    }

    #[test]
    fn only_multiple_arguments_are_quoted() {
        let check = |args: &[&str], expected: &str| {
            let args: Vec<_> = args.iter().map(|w| (*w).to_string()).collect();
            assert_eq!(command_line(&args), expected);
        };
        check(&["ls | wc -l"], "ls | wc -l");
        check(&["ls", "-l", "a b"], "ls -l 'a b'");
        check(&["echo", "it's", "", "$HOME"], "echo 'it'\\''s' '' '$HOME'");
    }

    #[test]
    fn directory_input_arguments_and_status_pass_through() {
        let script = r#"pwd; cat; printf %s "$0"; exit 7"#;
        let (_, mut job) = start("/dev", None, &["sh", "-c", script, "a\\n'!\n$x"]);
        let mut input = job.stdin.take().expect("a pipe");
        input.write_all(b"input\n").expect("a reader");
        drop(input);
        let output = job.wait_with_output().expect("an exit");
        assert_eq!(output.stdout, b"/dev\ninput\na\\n'!\n$x");
        assert_eq!(output.status.code(), Some(7));

        let (_, job) = start("/no/such", None, &["true"]);
        let output = job.wait_with_output().expect("an exit");
        let notice = String::from_utf8_lossy(&output.stderr);
        assert!(notice.contains("cannot enter /no/such on n1"), "{notice}");
        assert!(output.status.success());
    }

    #[test]
    fn variables_arrive_unchanged_and_leave_the_input_to_the_command() {
        use std::os::unix::ffi::OsStringExt;

        let value = b"a 'b' \"$c\" `d` \\n %s!\xff\n\n";
        let values = [
            ("PATH", "/no/such".into()),
            ("VALUE", OsStringExt::from_vec(value.to_vec())),
        ];
        let job = RemoteJob {
            marker: &RunMarker {
                id: super::super::Accounting::new_id().expect("an ID"),
                ..RunMarker::default()
            },
            directory: "/",
            output: None,
            variables: "-",
            gpu_prefix: "",
            command: &[r#"printf %s "$PATH$PEERMON_E1$VALUE"; /bin/cat"#.into()],
        };
        let mut job = spawn(&job.start());
        let input = super::super::environment::encode(&values.into()) + "input";
        let mut pipe = job.stdin.take().expect("a pipe");
        pipe.write_all(input.as_bytes()).expect("a reader");
        drop(pipe);
        let output = job.wait_with_output().expect("an exit");
        assert_eq!(output.stdout, [b"/no/such", &value[..], b"input"].concat());
    }

    #[test]
    fn lost_client_ends_every_process() {
        let (_, mut job) = start("/", None, &[FAMILY]);
        let pids = read_pids(&mut job);
        drop(job.stderr.take());
        job.wait().expect("an exit");
        assert_ended(&pids);
    }

    #[test]
    fn cancel_ends_every_process_and_tells_the_client() {
        let (id, mut job) = start("/", None, &[FAMILY]);
        let pids = read_pids(&mut job);
        assert_eq!(cancel_status(&id), 0);
        assert_ended(&pids);

        let mut notices = String::new();
        let mut errors = job.stderr.take().expect("a pipe");
        errors.read_to_string(&mut notices).expect("text");
        assert!(notices.contains(&cancellation_notice(&id)), "{notices}");
        assert_eq!(job.wait().expect("an exit").code(), Some(143));

        assert_eq!(cancel_status(&id), NO_PROCESS);
    }

    #[test]
    fn detached_job_outlives_its_connection() {
        let directory = tempfile::tempdir().expect("a directory");
        let path = directory.path().to_str().expect("a plain path");
        let (id, job) = start(path, Some("log"), &[FAMILY]);
        assert!(job.wait_with_output().expect("an exit").status.success());

        let log = || std::fs::read_to_string(format!("{path}/log")).expect("the output");
        while log().lines().count() < 3 {
            std::thread::sleep(std::time::Duration::from_millis(20));
        }
        let pids = Vec::from_iter(log().lines().map(String::from));
        assert_eq!(cancel_status(&id), 0);
        assert_ended(&pids);
    }
}
