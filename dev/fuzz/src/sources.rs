//! What sources receive from exporters, applications, plugins and batch schedulers.

use crate::included::push_line;
use crate::{Target, block_on, describe, text, texts};
use peermon_sources::fuzzing::{self, SEPARATOR};
use serde_json::{Value, json};

pub(crate) const APMON: Target = Target {
    name: "apmon",
    run: |input| read(json!({"kind": "apmon"}), input),
    seeds: || vec![include_bytes!("../../../testdata/sources/apmon.bin").into()],
};

pub(crate) const BATCH_HTCONDOR: Target = Target {
    name: "batch-htcondor",
    run: |input| read(json!({"kind": "htcondor"}), input),
    seeds: || {
        vec![join(&[
            r#"[{"Machine": "a", "State": "Claimed", "Cpus": 2, "DrainReason": "fan"}]"#,
            r#"[{"Name": "submit", "TotalIdleJobs": 5}]"#,
        ])]
    },
};

pub(crate) const BATCH_LSF: Target = Target {
    name: "batch-lsf",
    run: |input| read(json!({"kind": "lsf"}), input),
    seeds: || {
        vec![join(&[
            "HOST_NAME STATUS JL/U MAX NJOBS RUN\na ok - 4 1 1\nb closed_Adm - 4 0 0\n",
            "QUEUE_NAME PRIO STATUS MAX NJOBS PEND RUN SUSP\nq 30 Open:Active - 9 8 1 0\n",
            "JOBID|STAT|QUEUE\n1|RUN|q\n2|PEND|q\n",
            "HOST_NAME status ut\na ok *50%\nb unavail\n",
        ])]
    },
};

/// Output that is not JSON makes the source ask for text.
pub(crate) const BATCH_PBS: Target = Target {
    name: "batch-pbs",
    run: |input| read(json!({"kind": "pbs"}), input),
    seeds: || {
        vec![
            join(&[
                r#"{"nodes": {"a": {"state": "free", "resources_available": {"ncpus": 4}}}}"#,
                r#"{"Queue": {"q": {"enabled": "True", "state_count": "Queued:2 Running:1"}}}"#,
                r#"{"Jobs": {"1.s": {"job_state": "R", "queue": "q", "Resource_List": {"ncpus": 1}}}}"#,
            ]),
            join(&[
                "usage",
                "a\n     state = free\n     np = 8\n     jobs = 0/1.s, 1-2,5/2.s\n\n",
                "usage",
                "Queue: q\n    state_count = Queued:0 Runn\n\ting:2\n",
                "usage",
                "Job Id: 1.s\n    job_state = R\n    queue = q\n    Resource_List.ncpus = 1\n",
            ]),
        ]
    },
};

pub(crate) const BATCH_SLURM: Target = Target {
    name: "batch-slurm",
    run: |input| read(json!({"kind": "slurm"}), input),
    seeds: || {
        let nodes = r#"{"nodes": [{"name": "a", "state": ["MIXED"], "cpus": 8, "alloc_cpus": 2}]}"#;
        let groups = r#"{"sinfo": [{"node": {"state": ["IDLE", "DRAIN"]}, "nodes": {"nodes": ["a"]},
            "cpus": {"allocated": 0, "total": 16}, "reason": {"description": "disk"}}]}"#;
        let queues = "q,up\n";
        let jobs = "RUNNING,2,q|None\nPENDING,1,q,r|JobHeldUser\n";
        let gpus = "n1  gpu:a100:2(IDX:0,3),nic:0\n";
        let owners = "JobId=7 UserId=ada(1000) JobState=RUNNING Nodes=n[1-2] GRES=gpu:1(IDX:0)\n";
        vec![
            join(&[nodes, queues, jobs, gpus, owners]),
            join(&[groups, queues, jobs]),
            join(&["usage", "a,mixed,2/6/0/8,none\n", queues, jobs]),
        ]
    },
};

/// The Prometheus text format, which exporters, scripts and text files have.
pub(crate) const EXPOSITION: Target = Target {
    name: "exposition",
    run: |input| read(json!({"kind": "prometheus", "target": "http://a/"}), input),
    seeds: || {
        vec![join(&[
            "# HELP a_bytes A\\n\n# TYPE a_bytes counter\n# UNIT a_bytes bytes\na_bytes{b=\"\\\"\"} 1 7\n",
            "{\"c.d\",\"e f\"=\"g\"} +Inf\nh_bucket{le=\"1\"} 2 # {id=\"1\"} 5\n# EOF\n",
        ])]
    },
};

pub(crate) const GANGLIA: Target = Target {
    name: "ganglia-xml",
    run: |input| read(json!({"kind": "ganglia", "target": "a"}), input),
    seeds: || {
        texts(&[
            r#"<GANGLIA_XML><CLUSTER NAME="c"><HOST NAME="h" IP="10.0.0.1" TN="1" TMAX="20">
            <METRIC NAME="mem_free" VAL="5" TYPE="float" UNITS="KB" SLOPE="both" TN="1" TMAX="60"/>
            <METRIC NAME="os_name" VAL="Linux" TYPE="string"/></HOST></CLUSTER></GANGLIA_XML>"#,
        ])
    },
};

pub(crate) const GMETRIC: Target = Target {
    name: "gmetric",
    run: |input| read(json!({"kind": "gmetric"}), input),
    seeds: || {
        let word = |number: u32| number.to_be_bytes().to_vec();
        // Strings of four bytes need no padding.
        let string = |text: &[u8; 4]| [&word(4)[..], text].concat();
        let header = |id| [word(id), string(b"host"), string(b"load"), word(0)].concat();
        let metadata = [
            header(128),
            string(b"int8"),
            string(b"load"),
            string(b"KB/s"),
            word(3),
        ];
        let value = [header(132), string(b"%10u"), word(7)];
        vec![[metadata.concat(), value.concat()].join(&SEPARATOR)]
    },
};

/// The response to an `http` check that takes values from JSON.
pub(crate) const JSON_CHECK: Target = Target {
    name: "json-check",
    run: |input| {
        let picks = json!([
            {"metric": "last", "path": "/a/-1/value", "scale": 8},
            {"metric": "each", "each": "/a", "path": "/value", "labels": {"name": "/name"}},
        ]);
        read(
            json!({"kind": "http", "target": "http://a/", "json": picks}),
            input,
        )
    },
    seeds: || {
        texts(&[r#"{"a": [{"name": "b", "value": "PT0.012S"}, {"name": "c", "value": 1.5}]}"#])
    },
};

pub(crate) const LDIF: Target = Target {
    name: "ldif",
    run: |input| {
        read(
            json!({"kind": "ldap", "target": "ldap://a", "base": "o=b"}),
            input,
        )
    },
    seeds: || texts(&["dn: cn=a,o=b\nfreeCpus: 4\nenabled: TRUE\n\ndn:: Y249Yg==\nload:: MS41\n"]),
};

pub(crate) const NAGIOS: Target = Target {
    name: "nagios",
    run: |input| read(json!({"kind": "nagios", "target": "check"}), input),
    seeds: || texts(&["OK | /=18789B;257;;0;270 'a b'=0.5s;;;\nmore | load=2,5;9;20;0;\nx=U c=1c"]),
};

/// Requests in JSON, or in protobuf if they do not start with a brace.
pub(crate) const OTLP: Target = Target {
    name: "otlp",
    run: |input| read(json!({"kind": "otlp"}), input),
    seeds: || {
        let attributes = json!([{"key": "service.name", "value": {"stringValue": "shop"}}]);
        let point = json!({"asInt": "3", "count": "3", "sum": 1.5, "attributes": attributes,
            "bucketCounts": ["1", "2"], "explicitBounds": [0.5]});
        let data = json!({"isMonotonic": true, "aggregationTemporality": 1, "dataPoints": [point]});
        let metrics = json!([{"name": "a", "sum": data}, {"name": "b", "histogram": data}]);
        let request = json!({"resourceMetrics": [{
            "resource": {"attributes": attributes},
            "scopeMetrics": [{"scope": {"name": "s"}, "metrics": metrics}],
        }]});
        let request = request.to_string();

        // A gauge with one point, whose field 4 is the double 1.
        let field = |tag: u8, bytes: &[u8]| [&[tag << 3 | 2, bytes.len() as u8], bytes].concat();
        let point = [&[4 << 3 | 1][..], &1_f64.to_le_bytes()].concat();
        let metric = [field(1, b"a"), field(5, &field(1, &point))].concat();
        vec![
            join(&[&request, &request]),
            field(1, &field(2, &field(2, &metric))),
        ]
    },
};

pub(crate) const PUSH_LINE: Target = Target {
    name: "push-line",
    run: |input| describe(push_line::parse_line(text(input)?, &Default::default())).map(drop),
    seeds: || texts(&["app.queue 2 KiB", r#"{"a b",c=1,d="x,\"}"} -Inf"#]),
};

/// The values of an agent. Each is an OID below mib-2, `=`, a BER tag and the contents.
pub(crate) const SNMP: Target = Target {
    name: "snmp",
    run: |input| {
        let table = json!({"metric": "m", "oid": "1.3.6.1.2.1.99.1", "names": "1.3.6.1.2.1.99.2"});
        let definition = json!({"kind": "snmp", "target": "a", "profile": "all", "oids": [table]});
        read(definition, input)
    },
    seeds: || {
        vec![join(&[
            "1.3.0=C\x7f",
            "1.5.0=\x04switch",
            "2.2.1.2.1=\x04eth0",
            "2.2.1.5.1=B\x7f\x7f",
            "2.2.1.8.1=\x02\x01",
            "2.2.1.10.1=A\x10",
            "25.1.6.0=B\x20",
            "25.2.3.1.2.1=\x06+\x06\x01\x02\x01\x19\x02\x01\x04",
            "25.2.3.1.3.1=\x04/",
            "25.2.3.1.4.1=\x02\x10\x00",
            "25.2.3.1.5.1=\x02\x40",
            "25.2.3.1.6.1=\x02\x20",
            "25.3.3.1.2.1=\x02\x32",
            "31.1.1.1.6.1=F\x01\x00",
            "99.1.1=\x041.5",
            "99.2.1=\x04row",
        ])]
    },
};

pub(crate) const SNMP_TRAP: Target = Target {
    name: "snmp-trap",
    run: |input| {
        let definition = json!({"kind": "snmptrap", "community": "public", "user": "u"});
        let definition = serde_json::from_value(definition).expect("a definition");
        let result = block_on(fuzzing::read(definition, input));
        result.error.is_none().then_some(())
    },
    seeds: || {
        let ber = |tag: u8, parts: &[&[u8]]| {
            let contents = parts.concat();
            [&[tag, contents.len() as u8], &contents[..]].concat()
        };
        let binding = |oid: &[u8], value: &[u8]| ber(0x30, &[&ber(6, &[oid]), value]);
        let uptime = binding(&[43, 6, 1, 2, 1, 1, 3, 0], &[0x43, 1, 7]);
        let link_down = ber(6, &[&[43, 6, 1, 6, 3, 1, 1, 5, 3]]);
        let name = binding(&[43, 6, 1, 6, 3, 1, 1, 4, 1, 0], &link_down);
        let port = binding(&[43, 6, 1, 2, 1, 99], &ber(4, &[b"eth0"]));
        let bindings = ber(0x30, &[&uptime, &name, &port]);
        // A trap and an inform.
        let pdus = [0xa7, 0xa6].map(|tag| ber(tag, &[&[2, 1, 1, 2, 1, 0, 2, 1, 0], &bindings]));
        let message = |pdu: Vec<u8>| ber(0x30, &[&[2, 1, 1], &ber(4, &[b"public"]), &pdu]);
        pdus.map(message).into()
    },
};

pub(crate) const STATSD: Target = Target {
    name: "statsd",
    run: |input| read(json!({"kind": "statsd"}), input),
    seeds: || texts(&["a:1|c|@0.5|#region:eu,x\nb:-1|g\nc:120:95|ms|c:abc\nd:user|s\ne:2|h"]),
};

/// Accepts an input that gives samples and no error.
fn read(definition: Value, input: &[u8]) -> Option<()> {
    let definition = serde_json::from_value(definition).expect("a definition");
    let result = block_on(fuzzing::read(definition, input));
    (result.error.is_none() && !result.samples.is_empty()).then_some(())
}

fn join(parts: &[&str]) -> Vec<u8> {
    texts(parts).join(&SEPARATOR)
}
