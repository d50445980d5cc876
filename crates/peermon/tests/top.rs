//! Drives `peermon top` in tmux against a real cluster.

use crate::tmux::Tmux;
use anyhow::{Context, Result, ensure};
use peermon_testbed::{
    Daemon, DaemonSpec, Signal, TestDir, contains, eventually, require_program, wait_for,
};
use rustix::process::{Pid, kill_process};
use std::path::Path;
use std::time::Duration;

const PROGRAM: &str = env!("CARGO_BIN_EXE_peermon");
/// Leaves only the `sockets` and `peers` probes, because the others depend on the host's health.
const CONFIG: &str = r#"
probes.without = [
    "resolver", "mount", "write", "fork", "limits", "ssh", "time", "kmsg", "cpu", "space",
]
"#;

/// Removes what varies between runs: replaces numbers with `#`, drops units, graphics, empty
/// lines and the problems of the host that runs the test, and collapses spaces.
fn normalise(screen: &str) -> String {
    const UNITS: &[&str] = &["B/s", "kB/s", "MB/s", "GB/s", "GiB", "TiB"];
    let is_graphic = |c: char| ('▁'..='▏').contains(&c) || matches!(c, '·' | '★');
    let lines = screen.lines().map(|line| {
        let mut words: Vec<String> = Vec::new();
        for word in line.split_whitespace() {
            let word: String = word.chars().filter(|c| !is_graphic(*c)).collect();
            let number = word.contains(|c: char| c.is_ascii_digit()) && !word.starts_with("node-");
            if number {
                words.push("#".into());
            } else if !word.is_empty() && !UNITS.contains(&&*word) {
                words.push(word);
            }
        }
        words.join(" ")
    });
    let lines = lines.map(|line| line.replace("▲ node-", "● node-"));
    let is_kept = |line: &String| {
        let is_problem = line.starts_with("● node-") && !line.contains(" alive ");
        !(line.is_empty() || is_problem || line.starts_with(['▲', '?']) && !line.contains("help"))
    };
    Vec::from_iter(lines.filter(is_kept)).join("\n")
}

const EXPECTED_LIST: &str = "\
peermon ● # up via node-0 every # s, # old
CPU # of # CPUs MEM # # of #
load # net ↓ # ↑ #
NAME▲ STATE CPU MEM LOAD
● node-0 alive # # #
● node-1 alive # # #
● node-2 alive # # #
? help q quit ⏎ node s sort / filter g group m map a silence d drain";

/// Starts three daemons on loopback.
fn start_cluster(directory: &TestDir) -> Result<Vec<Daemon>> {
    let mut daemons = Vec::new();
    for i in 0..3 {
        let spec = DaemonSpec::loopback(format!("node-{i}"))?
            .joining(daemons.first())
            .with_config(CONFIG);
        daemons.push(Daemon::start(Path::new(PROGRAM), None, directory, spec)?);
    }

    // `top` exits if the daemon is unavailable at startup.
    daemons[0].wait_until_ready()?;
    Ok(daemons)
}

fn check_navigation(directory: &TestDir) -> Result<()> {
    let mut daemons = start_cluster(directory)?;
    let socket = daemons[0].socket().display().to_string();
    let top = format!(
        "env -u NO_COLOR -u COLORTERM PEERMON_API={socket} TERM=tmux-256color {PROGRAM} top \
         --columns state,cpu,mem,load"
    );

    // The node list and cluster summary.
    let tmux = Tmux::start(directory.path(), "list", 80, 18, &top)?;
    tmux.wait_for_screen("three nodes with vitals", |s| {
        let screen = normalise(s).replace(" GPUs #", "").replace(" all busy", "");
        screen == EXPECTED_LIST
    })?;

    // Node details, an invalid filter, a valid filter and the map.
    tmux.send_keys(&["Down", "Down", "Enter"])?;
    tmux.wait_for_screen("the details of node-1", |s| {
        s.contains("node-1") && s.contains("Health") && !s.contains("NAME")
    })?;
    tmux.send_keys(&["Escape"])?;
    tmux.wait_for_screen("the list", |s| s.contains("NAME"))?;
    tmux.send_keys(&["/", "nmae == 'node-2'"])?;
    tmux.wait_for_screen("the filter error", |s| {
        s.contains("^^^^") && s.contains("did you mean name?")
    })?;
    tmux.send_keys(&["C-u", "name == 'node-2'", "Enter"])?;
    tmux.wait_for_screen("one node", |s| {
        s.contains("1 of 3 match") && !s.contains("node-1 ")
    })?;
    tmux.send_keys(&["Escape"])?;
    tmux.wait_for_screen("all nodes", |s| {
        s.contains("node-1 ") && !s.contains("1 of 3")
    })?;
    tmux.send_keys(&["m"])?;
    tmux.wait_for_screen("the map", |s| {
        s.contains("best nodes") && s.contains("node-2")
    })?;
    tmux.send_keys(&["m"])?;

    // Health checks, devices and processes of the local node.
    tmux.run(&["resize-window", "-t", "t", "-x", "120", "-y", "40"])?;
    tmux.send_keys(&["Home", "Enter"])?;
    tmux.wait_for_screen("health, probes and processes", |s| {
        s.contains("healthy, up for")
            && s.contains("sockets")
            && s.contains("Enter to list")
            && s.contains("Users")
    })?;
    tmux.run(&["resize-window", "-t", "t", "-x", "120", "-y", "100"])?;
    tmux.wait_for_screen("CPU, memory and interface details", |s| {
        s.contains("busiest CPU")
            && s.contains("cache")
            && s.contains("interface")
            && s.contains(" lo ")
    })?;
    tmux.run(&["resize-window", "-t", "t", "-x", "120", "-y", "40"])?;

    tmux.send_keys(&["Enter"])?;
    // On an idle machine, no process may be running.
    let listed = |s: &str| {
        s.contains("▼CPU")
            && s.contains("THREADS")
            && (s.contains(" running ") || s.contains(" sleeping "))
    };
    let processes = tmux.wait_for_screen("the processes", listed)?;
    ensure!(
        processes.contains("100% = one CPU"),
        "missing legend:\n{processes}"
    );
    open_a_process(&tmux)?;

    // Send Escape keys separately, or they are parsed as one escape sequence.
    tmux.send_keys(&["Escape"])?;
    tmux.wait_for_screen("the processes again", |s| s.contains("▼CPU"))?;
    tmux.send_keys(&["Escape"])?;
    tmux.wait_for_screen("the node again", |s| s.contains("Health"))?;
    tmux.send_keys(&["Escape"])?;
    tmux.wait_for_screen("the list again", |s| s.contains("NAME▲"))?;

    // Resizing.
    tmux.run(&["resize-window", "-t", "t", "-x", "40", "-y", "10"])?;
    tmux.wait_for_screen("a small screen", |s| {
        s.contains("NAME▲") && s.contains(" cpu ") && s.lines().count() <= 10
    })?;
    tmux.run(&["resize-window", "-t", "t", "-x", "100", "-y", "24"])?;
    tmux.wait_for_screen("a larger screen", |s| {
        s.contains("STATE") && s.lines().count() > 20
    })?;

    // The UI stays responsive while the daemon is suspended, killed and restarted.
    tmux.send_keys(&["Home", "Enter", "Enter"])?;
    tmux.wait_for_screen("the processes", listed)?;
    daemons[0].signal(Signal::STOP)?;
    tmux.wait_for_screen("the timeout warning", |s| {
        s.contains("no response for") && s.contains("data")
    })?;
    tmux.send_keys(&["?"])?;
    tmux.wait_for_screen("help while disconnected", |s| s.contains("Pause or resume"))?;
    tmux.send_keys(&["Escape"])?;
    tmux.wait_for_screen("help to close", |s| !s.contains("Pause or resume"))?;
    tmux.wait_for_screen("cached processes while disconnected", |s| {
        s.contains("no response for") && s.contains("▼CPU")
    })?;
    tmux.send_keys(&["Escape"])?;
    tmux.wait_for_screen("the node", |s| s.contains("Health"))?;
    tmux.send_keys(&["Escape"])?;
    tmux.wait_for_screen("the list", |s| s.contains("NAME"))?;

    daemons[0].signal(Signal::CONT)?;
    tmux.wait_for_screen("recovery", |s| {
        !s.contains("no response") && s.contains("via node-0")
    })?;
    daemons[0].kill()?;
    tmux.wait_for_screen("the connection error", |s| {
        s.contains("no response for") && s.contains("Retrying in")
    })?;
    daemons[0].restart()?;
    tmux.wait_for_screen("reconnection", |s| {
        !s.contains("no response") && s.contains("● 3 up")
    })?;
    Ok(())
}

/// Opens the last listed process that has a start time. The list shows the host's processes: one can
/// exit between two keys, and one that started during the daemon's scan has no start time.
fn open_a_process(tmux: &Tmux) -> Result<()> {
    tmux.send_keys(&["G"])?;
    eventually("the page of a process", || {
        // Enter selects another process if the selected one is gone, and does nothing on the page.
        tmux.send_keys(&["Enter"])?;
        contains(&tmux.screen()?, "Resource usage")
    })?;
    eventually("a process with its start time", || {
        let screen = tmux.screen()?;
        if !screen.contains("started") {
            tmux.send_keys(&["Left"])?;
        }
        ["Resource usage", "started", " on node-0"]
            .iter()
            .try_for_each(|text| contains(&screen, text))
    })
}

fn check_remote_node(directory: &TestDir) -> Result<()> {
    let mut daemons = start_cluster(directory)?;
    let socket = daemons[0].socket().display().to_string();
    let top = format!("PEERMON_API={socket} {PROGRAM} top");
    let tmux = Tmux::start(directory.path(), "remote", 120, 100, &top)?;
    tmux.wait_for_screen("three nodes", |s| s.contains("● 3 up"))?;

    let details = ["sockets", "busiest CPU", "Users"];
    tmux.send_keys(&["Home", "Down", "Enter"])?;
    tmux.wait_for_screen("probes, devices and processes", |s| {
        details.iter().all(|text| s.contains(text))
    })?;
    tmux.send_keys(&["Enter"])?;
    tmux.wait_for_screen("the processes", |s| s.contains("processes on node-1"))?;
    tmux.send_keys(&["Escape"])?;
    tmux.wait_for_screen("the node", |s| s.contains("Health"))?;

    daemons[1].signal(Signal::STOP)?;
    tmux.wait_for_screen("one error instead of the details", |s| {
        s.matches("cannot query node-1").count() == 1
            && s.contains("via node-0")
            && !s.contains("Users")
    })?;
    tmux.send_keys(&["Right", "Enter"])?;
    tmux.wait_for_screen("the next node", |s| s.contains("processes on node-2"))?;
    daemons[1].signal(Signal::CONT)?;
    Ok(())
}

/// Checks that each way of exiting restores the terminal's modes.
fn check_terminal_restored(directory: &TestDir) -> Result<()> {
    let daemons = start_cluster(directory)?;
    let socket = daemons[0].socket().display().to_string();
    let line =
        format!("PEERMON_API={socket} {PROGRAM} top; echo ended with $?; stty -a; sleep 600");
    for exit_method in ["q", "C-c", "TERM", "HUP"] {
        let tmux = Tmux::start(
            directory.path(),
            exit_method,
            80,
            20,
            &format!("sh -c '{line}'"),
        )?;
        tmux.wait_for_screen("the list", |s| s.contains("NAME▲"))?;
        let modes = |format: &str| tmux.run(&["display-message", "-p", "-t", "t", format]);
        ensure!(
            modes("#{alternate_on}#{mouse_sgr_flag}")?.trim() == "11",
            "{exit_method}: expected alternate screen and mouse capture"
        );

        let signal = match exit_method {
            "TERM" => Some(Signal::TERM),
            "HUP" => Some(Signal::HUP),
            _ => None,
        };
        match signal {
            None => tmux.send_keys(&[exit_method])?,
            Some(signal) => kill_process(first_child(&modes("#{pane_pid}")?)?, signal)
                .context("signalling peermon top")?,
        }

        let screen = tmux.wait_for_screen("the shell again", |s| {
            s.contains("ended with 0") && s.contains("icanon")
        })?;
        ensure!(
            !screen.contains("-icanon") && !screen.contains("-echo "),
            "{exit_method}: the terminal is still raw:\n{screen}"
        );
        ensure!(
            modes("#{alternate_on}#{mouse_sgr_flag}#{cursor_flag}")?.trim() == "001",
            "{exit_method}: the screen was not restored"
        );
    }

    // Closing the terminal must end the process.
    let tmux = Tmux::start(directory.path(), "gone", 80, 20, &format!("sh -c '{line}'"))?;
    tmux.wait_for_screen("the list", |s| s.contains("NAME▲"))?;
    let top = first_child(&tmux.run(&["display-message", "-p", "-t", "t", "#{pane_pid}"])?)?;
    drop(tmux);
    let stat = format!("/proc/{}/stat", top.as_raw_nonzero());
    let exited = || match std::fs::read_to_string(&stat) {
        Ok(stat) if !stat.contains(") Z ") => Err(format!("still running: {stat}")),
        _ => Ok(()),
    };
    wait_for("top to exit", Duration::from_secs(10), exited)?;
    Ok(())
}

/// Returns the first child of the process `parent`.
fn first_child(parent: &str) -> Result<Pid> {
    let file = format!("/proc/{0}/task/{0}/children", parent.trim());
    let children = std::fs::read_to_string(&file).with_context(|| file.clone())?;
    let first = children
        .split_whitespace()
        .next()
        .and_then(|p| Pid::from_raw(p.parse().ok()?));
    first.with_context(|| format!("no child in {file}"))
}

/// Runs `test`, or skips it if tmux is missing.
fn with_tmux(test: fn(&TestDir) -> Result<()>) {
    if require_program("tmux", "tmux").is_none() {
        return;
    }
    let directory = TestDir::new().expect("a directory");
    if let Err(e) = test(&directory) {
        panic!("{e:?}");
    }
}

#[test]
#[ignore = "system: needs tmux"]
fn views_resizing_and_reconnection_work() {
    with_tmux(check_navigation);
}

#[test]
#[ignore = "system: needs tmux"]
fn remote_node_shows_details_or_an_error() {
    with_tmux(check_remote_node);
}

#[test]
#[ignore = "system: needs tmux"]
fn terminal_is_restored_on_exit() {
    with_tmux(check_terminal_restored);
}
