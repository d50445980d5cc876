//! The contents of the tree, control files and conditions.

use super::pair::Pair;
use anyhow::{Result, ensure};
use peermon_api::files::PROC_FILES;
use peermon_testbed::{eventually, require_program};

#[test]
#[ignore = "system: needs root and FUSE"]
fn files_are_exact_at_any_offset_and_each_open_is_a_snapshot() -> Result<()> {
    Pair::mounted(&["--interval=100ms"], |pair| {
        for file in PROC_FILES {
            pair.run(&format!(
                "eventually cmp cluster/remote/{file} $PROC/{file}"
            ))?;
        }
        pair.run(
            r#"
            cd cluster/remote
            fails 'No such file' 'cat mounts'
            fails 'Permission denied' 'echo 1 >meminfo'
            (($(date +%s) - $(stat -c %Y meminfo) < 30))

            seq 100000 | set_proc version
            eventually cmp version $PROC/version
            for offset in 0 1 4090 4096 8191 131070 588000 588895 999999; do
                piece() { dd if=$1 bs=7 count=700 skip=$offset iflag=skip_bytes status=none; }
                cmp <(piece version) <(piece $PROC/version)
            done

            exec 3<version
            head -c 4 <&3
            echo changed | set_proc version
            eventually holds version changed
            cmp <(cat <&3) <(seq 3 100000)

            rm $PROC/swaps
            eventually fails 'No such file' 'cat swaps'
            cd ..
            grep swaps error
            holds nodes $'local\nremote'
            eventually grep -Ex 'local|remote' best
            grep -P '^remote\talive\t' table.tsv
            "#,
        )
    })
}

/// Returns the payload bytes that the remote daemon has sent on its open TCP connections.
fn bytes_sent(pair: &Pair) -> Result<u64> {
    let sockets = pair.output(r#"ss -tinpOH | sed -n "/pid=$REMOTE_PID,/p""#)?;
    let counts = sockets
        .split_whitespace()
        .filter_map(|field| field.strip_prefix("bytes_sent:"));
    Ok(counts.flat_map(str::parse::<u64>).sum())
}

#[test]
#[ignore = "system: needs root and FUSE"]
fn traffic_follows_reads_and_control_files() -> Result<()> {
    if require_program("ss", "iproute2").is_none() {
        return Ok(());
    }
    Pair::mounted(&["--idle-timeout=3"], |pair| {
        let traffic = |script: &str| -> Result<u64> {
            let before = bytes_sent(pair)?;
            pair.run(script)?;
            Ok(bytes_sent(pair)?.saturating_sub(before))
        };
        // Keep-alive pings are all that an idle connection carries.
        const IDLE_BYTES_MAX: u64 = 200;
        // Other features send a message now and then, but a subscription would spoil every attempt.
        let expect_quiet = |script: &str| {
            eventually("a quiet second", || {
                let bytes = traffic(script)?;
                ensure!(bytes < IDLE_BYTES_MAX, "`{script}` sent {bytes} bytes");
                Ok(())
            })
        };
        expect_quiet("ls -lR cluster; sleep 1.2")?;

        for entry in ["loadavg", "metrics/load.1"] {
            let set_interval = |interval: &str| {
                pair.run(&format!(
                    "echo {interval} >cluster/remote/control/{entry}/interval
                     eventually cat cluster/remote/{entry}"
                ))
            };
            // Reading keeps the subscription from ending, which would be quiet too.
            let read = format!("cat cluster/remote/{entry}; sleep 1");
            set_interval("10ms")?;
            eventually("fast samples", || {
                let bytes = traffic(&read)?;
                ensure!(bytes > 1000, "{entry} sent {bytes} bytes");
                Ok(())
            })?;
            set_interval("1h")?;
            expect_quiet(&read)?;
        }

        pair.run("echo 10ms >cluster/remote/control/loadavg/interval; cat cluster/remote/loadavg")?;
        eventually("the unused subscription to end", || {
            ensure!(traffic("sleep 0.5")? == 0);
            Ok(())
        })
    })
}

#[test]
#[ignore = "system: needs root and FUSE"]
fn control_files_filter_metrics_and_define_channels() -> Result<()> {
    Pair::mounted(&[], |pair| {
        pair.run(
            r#"
            cd cluster/remote
            eventually holds metrics/load.1 41.25
            eventually fails 'No such file' 'cat metrics/app.absent'
            grep 'remote has no metric app.absent' ../error
            eventually fails 'No such file' 'cat metrics/load'
            eventually holds metrics/cpu.threads 64

            # A sample of lane b shows that the earlier one of lane a has been handled.
            control=control/metrics/app.level
            push app.level 10 --label lane=a; push app.level 10 --label lane=b
            echo 5 >$control/deadband
            holds $control/deadband 5
            eventually grep -F '"b"} 10' metrics/app.level
            push app.level 8 --label lane=a; push app.level 20 --label lane=b
            eventually grep -F '"b"} 20' metrics/app.level
            grep -Fx 'app.level{lane="a"} 10' metrics/app.level
            echo default >$control/deadband

            echo 'app.level > 9' >$control/query
            holds $control/query 'app.level > 9'
            eventually holds metrics/app.level 'app.level{lane="b"} 20'
            push app.level 12 --label lane=a
            eventually grep -F '"a"} 12' metrics/app.level
            push app.level 8 --label lane=a
            eventually holds metrics/app.level 'app.level{lane="b"} 20'
            echo default >$control/query
            eventually holds 'metrics/app.level{lane=a}' 8
            grep app.level metrics.tsv
            push app.size 3 --label path=/tmp
            eventually holds 'metrics/app.size{path="%2Ftmp"}' 3
            ls metrics | grep %2Ftmp

            for file in interval deadband query; do
                fails 'Invalid argument' "echo 'bogus(' >$control/$file"
                grep bogus $control/error
                holds $control/$file default
            done
            fails 'Invalid argument' 'echo 1ms >control/stat/interval'
            grep 10ms control/stat/error

            cd ../channels
            mkdir levels
            echo 'app.level{lane=b}' >levels/query
            $PEERMON watch channel list --json | grep -F app.level
            eventually holds levels/data 'remote app.level{lane="b"} 20'
            rmdir levels
            [[ -z $(ls) ]]
            fails 'Invalid argument' 'mkdir "not a name"'
            "#,
        )
    })
}

#[test]
#[ignore = "system: needs root and FUSE"]
fn remote_condition_wakes_poll_and_read() -> Result<()> {
    if require_program("python3", "python3").is_none() {
        return Ok(());
    }
    Pair::mounted(&[], |pair| {
        pair.run(
            r#"
            cd cluster/remote/conditions
            push app.queue 0
            fails 'Invalid argument' 'echo "app.queue >" >full'
            grep . error
            echo 'app.queue > 5' >full
            fails 124 'timeout 0.3 cat full || { echo $?; false; }'
            holds full true & reader=$!

            PYTHONPATH=$REPOSITORY/clients/python python3 -B - <<'END'
import os, peermon, select, threading
file = os.open("polled", os.O_RDWR | os.O_CREAT)
os.write(file, b"app.queue > 5")
poll = select.poll()
poll.register(file, select.POLLIN)
assert poll.poll(300) == []
threading.Timer(0.2, peermon.Client(os.environ["REMOTE_API"]).push, ("app.queue", 6)).start()
assert poll.poll() == [(file, select.POLLIN)]
assert os.read(file, 100) == b"true\n"
END
            wait $reader
            rm full polled
            [[ $(ls) == error ]]
            "#,
        )
    })
}
