//! Gives two of the demo's replaying nodes invented GPUs: working, throttled, held but idle, free and faulty.

const GIB: f64 = (1 << 30) as f64;
const FAULT: &str = "uncorrectable memory errors (sample)";
/// The index of the GPU that `peermon compare` finds.
const THROTTLED: usize = 5;

/// The GPUs of the node with one trace.
struct Node {
    trace: &'static str,
    vendor: &'static str,
    model: &'static str,
    gib: f64,
    gpus: &'static [Use],
}

enum Use {
    Free,
    Faulty,
    /// The job's ID, name and user, and its utilisation.
    Job([&'static str; 3], f64),
}

const SOLVER: [&str; 3] = ["4713", "sample-solver", "grace"];
const SERIAL: [&str; 3] = [super::INEFFICIENT_JOB, "sample-serial", "ada"];

const NODES: [Node; 2] = [
    Node {
        trace: "busy-compute",
        vendor: "nvidia",
        model: "Sample GPU 80GB",
        gib: 80.0,
        gpus: &[
            Use::Job(SOLVER, 0.97),
            Use::Job(SOLVER, 0.96),
            Use::Free,
            Use::Faulty,
            Use::Job(SOLVER, 0.98),
            Use::Job(SOLVER, 0.99),
        ],
    },
    Node {
        trace: "idle-desktop",
        vendor: "amd",
        model: "Sample GPU 24GB",
        gib: 24.0,
        gpus: &[Use::Job(SERIAL, 0.0), Use::Free],
    },
];

/// Returns the lines that add GPUs to the trace with this name.
pub(super) fn trace_lines(trace: &str) -> String {
    let Some(node) = NODES.iter().find(|node| node.trace == trace) else {
        return String::new();
    };
    let total = node.gpus.len() as f64 * node.gib * GIB;
    let mut lines = format!(
        "fact gpu.model {}\nfact gpu.mem.total {total}\n",
        node.model
    );
    for (index, usage) in node.gpus.iter().enumerate() {
        lines += &gpu_lines(node, index, usage);
    }
    lines
}

fn gpu_lines(node: &Node, index: usize, usage: &Use) -> String {
    let Node { vendor, model, .. } = node;
    let sample = |metric: &str, labels: &str, value: f64| {
        format!("sample peermon_gpu_{metric}{{gpu=\"{index}\"{labels}}} {value} 0\n")
    };
    let pci = format!("0000:{:02x}:00.0", 0x3b + index);
    let identity = format!(r#",vendor="{vendor}",model="{model}",pci="{pci}""#);
    let (busy, used) = match usage {
        Use::Job(_, busy) => (*busy, 0.75),
        Use::Free | Use::Faulty => (0.0, 0.0),
    };
    let speed = if index == THROTTLED { 0.75 } else { 1.0 };

    let mut lines = vec![
        sample("info", &identity, 1.0),
        sample("device_busy_ratio", "", busy),
        sample("device_mem_used_bytes", "", used * node.gib * GIB),
        sample("device_mem_total_bytes", "", node.gib * GIB),
        sample("temperature_celsius", "", (34.0 + 40.0 * busy).round()),
        sample("power_watts", "", (60.0 + 320.0 * busy * speed).round()),
        sample(
            "clock_hertz",
            "",
            if busy > 0.0 { 1.98e9 * speed } else { 345e6 },
        ),
    ];
    match usage {
        Use::Free => {}
        Use::Faulty => {
            let labels = format!(r#",cause="faulty",reason="{FAULT}""#);
            lines.push(sample("unusable", &labels, 1.0));
        }
        Use::Job([id, name, user], _) => {
            let labels = format!(r#",kind="job",id="{id}",name="{name}",user="{user}""#);
            lines.push(sample("holder_procs", &labels, 1.0));
        }
    }
    lines.concat()
}

#[cfg(test)]
mod tests {
    use peermon_collector::Source;
    use peermon_collector::replay::Replay;
    use peermon_model::Instant;
    use peermon_node::gpus::GpuPool;

    #[test]
    fn traces_have_gpus_in_each_common_state() {
        for (name, expected) in [
            ("busy-compute", "busy busy free faulty busy busy"),
            ("idle-desktop", "held free"),
        ] {
            let trace = super::super::workloads::trace(name);
            let mut replay = Replay::parse(name, &trace).expect("a valid trace");
            let mut pool = GpuPool::default();
            pool.handle_samples(Instant::ZERO, &mut replay.round(Instant::ZERO));
            let gpus = pool.list(Instant::ZERO);
            let states = Vec::from_iter(gpus.iter().map(|gpu| gpu.state.name()));
            assert_eq!(states.join(" "), expected);
        }
    }
}
