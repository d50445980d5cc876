//! The example writer, the source and the names of users, against OpenLDAP.

use super::{await_metrics, programs};
use crate::export::fixture::{command, daemon, isolated};
use anyhow::{Result, ensure};
use peermon_testbed::{Daemon, DaemonSpec, Process, contains, eventually, stdout};
use rustix::process::{Pid, Signal, kill_process};
use std::os::unix::process::CommandExt;
use std::path::Path;

const WRITER: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../../examples/ldap_writer.py");
const SLAPD_CONF: &str = "include /etc/ldap/schema/core.schema
moduleload back_mdb
database mdb
suffix o=grid
rootdn cn=admin,o=grid
rootpw test-secret
directory .
dbnosync
access to * by users read by anonymous auth
";

#[test]
#[ignore = "system: needs OpenLDAP"]
fn source_reads_what_the_example_writer_published() -> Result<()> {
    let Some([slapd, ldapadd]) = programs([("slapd", "slapd"), ("ldapadd", "ldap-utils")]) else {
        return Ok(());
    };
    isolated(move |directory| {
        let path = directory.path();
        std::fs::write(path.join("slapd.conf"), SLAPD_CONF)?;
        std::fs::write(path.join("root"), "dn: o=grid\nobjectClass: organization\n")?;
        let arguments = "-d0 -f slapd.conf -h ldap://127.0.0.1:3890";
        let _slapd = Process::serve(command(&slapd, path, arguments), 3890)?;
        let login = "-x -H ldap://127.0.0.1:3890 -D cn=admin,o=grid -w test-secret";
        stdout(command(&ldapadd, path, login).args(["-f", "root"]))?;

        let writer: Vec<_> = [WRITER, "o=grid"]
            .into_iter()
            .chain(login.split(' '))
            .collect();
        let config = format!(
            "export = [{{ command = {writer:?}, metrics = ['load.1'], interval = '1s' }}]\n\
             source = [{{ kind = 'ldap', target = 'ldap://127.0.0.1:3890', base = 'o=grid', \
             filter = '(objectClass=device)', bind_dn = 'cn=admin,o=grid', \
             password = 'test-secret', interval = '1s', timeout = '30s' }}]"
        );
        let _daemon = daemon(directory, 0, &config)?;
        await_metrics(&[
            &["ldap_description", r#"dn="cn=peermon_load_1,ou=n0,o=grid""#],
            &["ldap_entries", " 1;"],
        ])
    })
}

const ACCOUNTS: &str = "dn: o=grid
objectClass: organization

dn: uid=ada,o=grid
objectClass: account
objectClass: posixAccount
cn: Ada
uidNumber: 41001
gidNumber: 41001
homeDirectory: /
";
/// Runs a command with the test's own configuration of NSS and directory for nslcd's socket.
const AT_SITE: &str = r#"cd "$0" && mount --bind nsswitch.conf /etc/nsswitch.conf &&
    mount --bind nslcd.conf /etc/nslcd.conf && mount --no-mtab --bind run /run && exec "$@""#;
const NSLCD_CONF: &str = "uri ldap://127.0.0.1:3890\nbase o=grid\nbinddn cn=admin,o=grid
bindpw test-secret\nbind_timelimit 240\n";

#[test]
#[ignore = "system: needs OpenLDAP and nslcd"]
fn users_of_a_slow_or_dead_directory_are_recorded_only_by_name() -> Result<()> {
    let needed = [
        ("slapd", "slapd"),
        ("ldapadd", "ldap-utils"),
        ("nslcd", "nslcd"),
    ];
    let Some([slapd, ldapadd, nslcd]) = programs(needed) else {
        return Ok(());
    };
    isolated(move |directory| {
        let path = directory.path();
        let schemas = "include /etc/ldap/schema/cosine.schema\ninclude /etc/ldap/schema/nis.schema";
        let config = SLAPD_CONF.replace("moduleload", &format!("{schemas}\nmoduleload"));
        std::fs::write(path.join("slapd.conf"), config)?;
        std::fs::write(path.join("accounts"), ACCOUNTS)?;
        let arguments = "-d0 -f slapd.conf -h ldap://127.0.0.1:3890";
        let slapd = Process::serve(command(&slapd, path, arguments), 3890)?;
        let login = "-x -H ldap://127.0.0.1:3890 -D cn=admin,o=grid -w test-secret";
        stdout(command(&ldapadd, path, login).args(["-f", "accounts"]))?;

        std::fs::create_dir_all(path.join("run/nslcd"))?;
        std::fs::write(path.join("nsswitch.conf"), "passwd: files ldap\n")?;
        std::fs::write(path.join("nslcd.conf"), NSLCD_CONF)?;
        stdout(&mut command(Path::new("chmod"), path, "600 nslcd.conf"))?;
        let site = [
            "unshare",
            "--mount",
            "sh",
            "-c",
            AT_SITE,
            &path.to_string_lossy(),
        ]
        .map(String::from);
        let at_site = |program: &Path, arguments: &str| {
            let mut command = std::process::Command::new(&site[0]);
            command
                .args(&site[1..])
                .arg(program)
                .args(arguments.split(' '));
            command
        };
        let nslcd = Process::spawn(&mut at_site(&nslcd, "--nofork"))?;
        eventually("nslcd", || {
            stdout(&mut at_site(Path::new("getent"), "passwd ada"))
        })?;

        let mut spec = DaemonSpec::standalone("n0")?.without_probes();
        spec.wrapper = site.to_vec();
        kill_process(Pid::from_child(&slapd), Signal::STOP)?;
        // Only the largest users are recorded.
        let mut job = command(Path::new("perl"), Path::new("/"), "-e");
        let _job = Process::spawn(job.arg("$x = 'x' x 1e8; sleep 3600").uid(41001))?;
        let binary = Path::new(env!("CARGO_BIN_EXE_peermon"));
        let mut daemon = Daemon::start(binary, None, directory, spec)?;
        let shows = |daemon: &Daemon, user: &str| {
            let list = || stdout(&mut daemon.command("ps n0 --user 41001 --json"));
            eventually(user, || contains(&list()?, &format!("\"{user}\"")))
        };
        shows(&daemon, "41001")?;
        eventually("the history of local users", || {
            contains(&recorded_users(&daemon)?, "root")
        })?;

        kill_process(Pid::from_child(&slapd), Signal::CONT)?;
        shows(&daemon, "ada")?;
        let saved = daemon.state_dir().join("user-names");
        eventually("the saved name", || Ok(std::fs::metadata(&saved)?))?;

        drop((nslcd, slapd));
        daemon.stop()?;
        daemon.restart()?;
        shows(&daemon, "ada")?;
        eventually("the history", || contains(&recorded_users(&daemon)?, "ada"))?;
        let recorded = recorded_users(&daemon)?;
        ensure!(!recorded.contains("\"41001\""), "{recorded}");
        Ok(())
    })
}

fn recorded_users(daemon: &Daemon) -> Result<String> {
    let query = "last_over_time(peermon_user_memory_bytes[1h])";
    stdout(daemon.command("query --json").arg(query))
}
