//! A job runs as if its owner had started it on the node, or not at all.

use super::jobs::{await_job, shell};
use super::ssh_env::{OpenSsh, SshEnv};
use super::{with_cluster, with_openssh};
use anyhow::ensure;
use peermon_jobs::api::JobState;
use peermon_testbed::find_program;
use std::fs;

/// Exits with 0 after SIGINT, and says when it is ready for that.
const INTERRUPTIBLE: &str = "trap 'echo saved; exit 0' INT; echo $$ > pid.new; mv pid.new pid; \
                             while :; do sleep 0.1; done";

#[track_caller]
fn check(env: &SshEnv, script: &str, expected: &str) {
    assert_eq!(shell(env, script).expect(script), expected, "{script}");
}

#[test]
#[ignore = "system: needs OpenSSH and network namespaces"]
fn node_without_the_directory_runs_nothing() {
    with_cluster(&[], |env, cluster| {
        env.set_login("/bin/sh".as_ref(), &env.path("home"))?;
        shell(env, "mkdir -p project ../home; touch ../home/results")?;
        env.on_server(1, &format!("mount -t tmpfs none {}", env.path("work")))?;

        for options in ["-w node-2", "-w node-2 --cpus 1", "-w node-2 -d", "-n 3"] {
            let run = format!("peermon run {options} --name refused -- 'rm -f results; touch ran'");
            let output = shell(env, &format!("cd project; ! {run} 2>&1; test ! -e ran"))?;
            ensure!(output.contains("--chdir"), "{output}");
        }
        check(env, "ls ../home", "results\n");
        let job = await_job(cluster, "refused", JobState::Failed, "not started")?;
        let report = shell(env, &format!("peermon job {}", job.id))?;
        ensure!(
            report.contains("node-2: cannot enter the job's directory"),
            "{report}"
        );

        let run = "cd project; peermon run -q";
        check(
            env,
            &format!("{run} -n 2 -- hostname | sort"),
            "node-1: node-1\nnode-3: node-3\n",
        );
        check(env, &format!("{run} -w node-2 -C / -- pwd"), "/\n");
        check(env, &format!("{run} -w node-2 -C '~' -- ls"), "results\n");
        check(
            env,
            &format!("{run} --group up -- true 2>&1 | grep -c 'node-2: not started'"),
            "1\n",
        );
        check(
            env,
            r"mkdir $'\xff'; cd $'\xff'; touch here; peermon run -q -w node-1 -- ls",
            "here\n",
        );
        Ok(())
    });
}

#[test]
#[ignore = "system: needs OpenSSH, tcsh and fish"]
fn job_has_its_owner_s_shell_state_under_each_login_shell() {
    with_cluster(&[("tcsh", "tcsh"), ("fish", "fish")], |env, _| {
        fs::create_dir(env.path("home"))?;
        for file in [".bashrc", ".tcshrc"] {
            fs::write(env.path(&format!("home/{file}")), "printf welcome\n")?;
        }
        for login_shell in ["sh", "bash", "tcsh", "fish"] {
            env.set_login(&find_program(login_shell)?, &env.path("home"))?;
            let run = "peermon run -q -w node-2 --";
            check(
                env,
                &format!(r"{run} printf '[%s]' $'a\nb' '' '!*\' $'\xff' | tr '\377' X"),
                "[a\nb][][!*\\][X]",
            );
            check(
                env,
                &format!("umask 027; ulimit -Sn 321; {run} sh -c 'umask; ulimit -n'"),
                "0027\n321\n",
            );
            check(
                env,
                &format!(
                    "export MODULE_DATA=/data DISPLAY=:7; {run} printenv MODULE_DATA; ! {run} printenv DISPLAY"
                ),
                "/data\n",
            );
            check(
                env,
                &format!(
                    "f() {{ echo $1; }}; export -f f; {run} f one; {run} bash --norc -c 'f two'"
                ),
                "one\ntwo\n",
            );
            check(env, &format!("{run} echo $(seq 30000) | wc -w"), "30000\n");
        }
        for (nodes, expected) in [
            ("'node-[2]'", "1\n"),
            ("'node-[2-3]'", "0\n"),
            ("up", "0\n"),
        ] {
            let run = format!("MINE=1 peermon run -q -w {nodes} --env GIVEN=1 -- env > variables");
            let count = "grep -q GIVEN=1 variables; grep -c MINE=1 variables || true";
            check(env, &format!("{run}; {count}"), expected);
        }
        check(
            env,
            "umask 077; peermon job wait $(peermon run -qd -o log -- true); stat -c %a log",
            "600\n",
        );
        Ok(())
    });
}

fn check_streams_and_signals(version: OpenSsh) {
    with_openssh(version, &[("script", "bsdutils")], |env, cluster| {
        env.configure(
            "RequestTTY force\nRemoteCommand tmux\nPermitLocalCommand yes\nLocalCommand echo hello\n\
             StdinNull yes\nSessionType none\nLocalForward 1 localhost:1\nExitOnForwardFailure yes",
        )?;
        let run = "peermon run -q -w node-2";
        check(
            env,
            &format!("echo abc | KEY=secret {run} --env KEY -- wc -c 2>&1"),
            "4\n",
        );
        check(
            env,
            &format!("head -c 9000000 /dev/zero | {run} -- cat | wc -c"),
            "9000000\n",
        );
        check(env, &format!("{run} -- yes | head -1"), "y\n");

        // At the end of its input, `script` would type a key. This pipe has no end.
        shell(env, "mkfifo keys")?;
        let on_terminal = |command| format!("script -qec \"{command}\" /dev/null 0<> keys");
        let size = on_terminal(format!("stty rows 7 cols 9; {run} -- stty size"));
        check(env, &size, "7 9\r\n");
        let job = on_terminal(format!(
            "{run} --name typed -- 'echo ready; exec sleep 600'"
        ));
        let ctrl_c = "until grep -qs ready screen; do sleep 0.1; done; printf '\\003' > keys";
        check(
            env,
            &format!("({ctrl_c}) & {job} > screen || echo $?"),
            "130\n",
        );
        await_job(cluster, "typed", JobState::Cancelled, "cancelled")?;

        // The job never reads its endless input. `set -m` keeps the shell from ignoring SIGINT.
        fs::write(env.path("work/job"), INTERRUPTIBLE)?;
        let started = "until test -e pid; do sleep 0.1; done";
        check(
            env,
            &format!(
                "set -m; {run} -- sh job < /dev/zero & {started}; kill -INT $!; wait $!; rm pid"
            ),
            "saved\n",
        );
        let detached = format!("id=$({run} -d -o log -- sh job); {started}; kill -INT $(cat pid)");
        check(
            env,
            &format!("{detached}; peermon job wait $id; head -1 log"),
            "saved\n",
        );
        Ok(())
    });
}

#[test]
#[ignore = "system: needs OpenSSH and network namespaces"]
fn streams_and_signals_ignore_settings_for_logins() {
    check_streams_and_signals(OpenSsh::Installed);
}

#[test]
#[ignore = "system: needs a current OpenSSH"]
fn streams_and_signals_ignore_settings_for_logins_with_current_openssh() {
    check_streams_and_signals(OpenSsh::Current);
}

#[test]
#[ignore = "system: needs OpenSSH and network namespaces"]
fn node_whose_daemon_is_in_a_container_gets_a_copy_of_the_executable() {
    with_cluster(&[], |env, cluster| {
        fs::create_dir(env.path("home"))?;
        env.set_login("/bin/sh".as_ref(), &env.path("home"))?;
        // The logins see neither the daemon's executable nor its socket.
        env.on_server(1, &format!("mount --bind /dev/null {}", super::BINARY))?;
        let socket = cluster.daemons[1].socket();
        env.on_server(1, &format!("mount --bind /dev/null {}", socket.display()))?;

        shell(
            env,
            "peermon run -qd -w node-2 --cpus 1 --name inside -- 'exit 3'",
        )?;
        await_job(cluster, "inside", JobState::Failed, "exit 3")?;
        check(
            env,
            "peermon run -q -w node-2 -- true; ls ../home/.cache/peermon | wc -l",
            "1\n",
        );
        Ok(())
    });
}
