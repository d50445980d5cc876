//! Tests with scripts that print each scheduler's formats.

use crate::polling::trial::testing::{lines, poll};
use serde_json::json;
use std::os::unix::fs::symlink;

/// Prints the output whose pattern is the first to match the command line, and otherwise fails.
const SCRIPT: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/src/kinds/batch/replay.sh");

/// Polls a scheduler whose commands print `outputs`, and looks for the `expected` samples.
async fn check(kind: &str, outputs: &[(&str, &str)], expected: &[&str]) {
    let directory = tempfile::tempdir().unwrap();
    let path = |name: &str| directory.path().join(name);
    for (index, (pattern, output)) in outputs.iter().enumerate() {
        let file = path(&format!("{index}.output"));
        std::fs::write(file, format!("{pattern}\n{output}")).unwrap();
        symlink(SCRIPT, path(pattern.split(' ').next().unwrap())).ok();
    }

    let directory = directory.path();
    let test = poll(json!({"kind": kind, "target": directory, "timeout": "60s"})).await;
    assert_eq!((&test.error, &test.warnings), (&None, &Vec::new()));
    let lines = lines(&test);
    for sample in expected {
        let line = format!("here batch.{}", sample.replace('\'', "\""));
        assert!(lines.contains(&line), "{line} is not in {lines:#?}");
    }
}

#[tokio::test]
async fn slurm_is_read_in_all_its_formats() {
    let flags = r#"{"errors": [], "nodes": [
        {"name": "a", "state": "mixed", "state_flags": [], "cpus": 8, "alloc_cpus": 2},
        {"name": "b", "state": "idle", "state_flags": ["DRAIN"], "cpus": 8, "alloc_cpus": 0},
        {"name": "c", "state": ["IDLE", "DRAIN"], "cpus": 8, "alloc_cpus": 0}]}"#;
    let groups = r#"{"sinfo": [
        {"node": {"state": ["MIXED"]}, "nodes": {"nodes": ["a"]},
            "cpus": {"allocated": 2, "total": 8}},
        {"node": {"state": ["IDLE", "DRAIN"]}, "nodes": {"nodes": ["b", "c"]},
            "cpus": {"allocated": 0, "total": 16}, "reason": {"description": "disk"}},
        {"node": {"state": ["MIXED"]}, "nodes": {"nodes": ["a"]},
            "cpus": {"allocated": 2, "total": 8}}]}"#;
    let text = "a,mixed,2/6/0/8,none\nb,drained,0/0/8/8,disk, fan\nc,draining,0/0/8/8,x\n";

    for nodes in [
        ("sinfo *--json", flags),
        ("sinfo *--json", groups),
        ("sinfo *%N*", text),
    ] {
        let outputs = [
            nodes,
            ("sinfo *%R*", "short,up\nlong,drain\n"),
            ("squeue *", "RUNNING,2,short\nPENDING,16,short,long\n"),
        ];
        let expected = [
            "nodes{state='mixed'} 1",
            "nodes{state='drained'} 2",
            "cpus 24",
            "host.allocated{host='a'} 0.25",
            "host.usable{host='b'} 0",
            "queue.open{queue='long'} 0",
            "jobs{queue='long',state='pending'} 0",
            "jobs.cpus{queue='short',state='pending'} 16",
        ];
        check("slurm", &outputs, &expected).await;
    }
}

#[tokio::test]
async fn held_slurm_jobs_are_not_pending() {
    let jobs = "RUNNING,2,q|None\nPENDING,4,q,r|ReqNodeNotAvail, UnavailableNodes:held1\n\
        PENDING,1,q|JobHeldUser\nPENDING,1,q,r|JobHeldAdmin\n\
        PENDING,1,q|launch failed requeued held\n";
    let outputs = [
        ("sinfo *%N*", "a,mixed,2/6/0/8,none\n"),
        ("sinfo *%R*", "q,up\n"),
        ("squeue *%r", jobs),
    ];
    let expected = [
        "jobs{queue='q',state='running'} 1",
        "jobs{queue='q',state='pending'} 1",
        "jobs{queue='q',state='held'} 3",
        "jobs.cpus{queue='q',state='pending'} 4",
    ];
    check("slurm", &outputs, &expected).await;
}

#[tokio::test]
async fn pbs_job_with_invalid_json_does_not_break_the_source() {
    let nodes = r#"{"pbs_version": "23", "nodes": {"a": {"state": "free",
        "resources_available": {"ncpus": 4}, "resources_assigned": {"ncpus": 1}}}}"#;
    let queues = r#"{"Queue": {"q": {"enabled": "True", "started": "True",
        "state_count": "Transit:0 Queued:2 Held:1 Waiting:1 Running:1 Exiting:0 Begun:1 "}}}"#;
    let valid = r#"{"Jobs": {"1.s": {"job_state": "R", "queue": "q",
        "Resource_List": {"ncpus": 1}, "Variable_List": {"foo": "005"}}}}"#;
    let invalid = valid.replace(r#""005""#, "005");
    let text = "Job Id: 1.s\n    job_state = R\n    queue = q\n    Resource_List.ncpus = 1\n    \
        Variable_List = foo=005,\n\tjob_state = H\n\n";

    for jobs in [valid, &invalid] {
        let outputs = [
            ("pbsnodes *json", nodes),
            ("qstat -Q *json", queues),
            ("qstat -f -F json", jobs),
            ("qstat -f", text),
        ];
        let expected = [
            "nodes{state='mixed'} 1",
            "queue.open{queue='q'} 1",
            "jobs{queue='q',state='pending'} 3",
            "jobs{queue='q',state='running'} 1",
            "jobs.cpus{queue='q',state='running'} 1",
        ];
        check("pbs", &outputs, &expected).await;
    }
}

#[tokio::test]
async fn torque_is_read_as_text() {
    let nodes = "a\n     state = free\n     np = 8\n     jobs = 0/1.s, 1-2,5/2.s\n\n\
        b\n     state = down,offline\n     np = 8\n";
    let queues = "Queue: q\n    state_count = Transit:0 Queued:0 Runn\n\ting:2 Complete:9\n";
    let outputs = [
        ("pbsnodes -a", nodes),
        ("qstat -Q -f", queues),
        ("qstat -f", ""),
    ];
    let expected = [
        "host.allocated{host='a'} 0.5",
        "nodes{state='drained'} 1",
        "jobs{queue='q',state='running'} 2",
    ];
    check("pbs", &outputs, &expected).await;
}

#[tokio::test]
async fn lsf_jobs_are_requested_with_a_delimiter() {
    let hosts = "HOST_NAME STATUS JL/U MAX NJOBS RUN\na ok - 4 1 1\nb closed_Adm - 4 0 0\n\
        c unavail - - 0 0\n";
    let queues = "QUEUE_NAME PRIO STATUS MAX NJOBS PEND RUN SUSP\n\
        a_long_queue_name 30 Open:Active - 9 8 1 0\n";
    let jobs = "JOBID|STAT|QUEUE\n1|RUN|a_long_queue_name\n2|PEND|a_long_queue_name\n";
    let outputs = [
        ("bhosts *", hosts),
        ("bqueues *", queues),
        ("bjobs *-o *delimiter=*", jobs),
        ("lsload *", "HOST_NAME status ut\na ok *50%\nc unavail\n"),
    ];
    let expected = [
        "nodes{state='mixed'} 1",
        "nodes{state='drained'} 1",
        "nodes{state='down'} 1",
        "cpus 8",
        "jobs{queue='a_long_queue_name',state='pending'} 1",
        "jobs.cpus{queue='a_long_queue_name',state='pending'} 8",
        "host.cpu.busy{host='a'} 0.5",
    ];
    check("lsf", &outputs, &expected).await;
}

#[tokio::test]
async fn htcondor_slots_are_summed_by_machine() {
    let slots = r#"[
        {"Machine": "a", "State": "Unclaimed", "Cpus": 6, "SlotType": "Partitionable", "TotalSlotCpus": 8},
        {"Machine": "a", "State": "Claimed", "Cpus": 2, "SlotType": "Dynamic"},
        {"Machine": "a", "State": "Claimed", "Cpus": 4, "SlotType": "Dynamic", "Absent": true},
        {"Machine": "a", "State": "Unclaimed", "Cpus": 6, "SlotType": "Partitionable", "TotalSlotCpus": 8,
            "BackfillSlot": true},
        {"Machine": "b", "State": "Drained", "Cpus": 8},
        {"Machine": "dead", "State": "Claimed", "Cpus": 1, "Absent": true},
        {"Machine": "asleep", "State": "Unclaimed", "Cpus": 1, "Offline": true}]"#;
    let schedds = r#"[{"Name": "submit", "TotalIdleJobs": 5}]"#;
    let outputs = [
        ("condor_status -schedd *", schedds),
        ("condor_status *", slots),
    ];
    let expected = [
        "nodes{state='mixed'} 1",
        "nodes{state='drained'} 1",
        "nodes{state='down'} 2",
        "cpus 18",
        "cpus.allocated 2",
        "host.allocated{host='a'} 0.25",
        "host.usable{host='asleep'} 0",
        "jobs{queue='submit',state='pending'} 5",
    ];
    check("htcondor", &outputs, &expected).await;
}
