//! Loads the eBPF programs and reads their maps.

use crate::error::{LoadError, ReadError, error_chain, find_io_error};
use crate::histogram::{Histogram, RawHistogram};
use crate::metrics::{self, HistogramMetrics};
use aya::maps::{Array, Map, MapData, MapError, PerCpuArray};
use aya::programs::BtfTracePoint;
use aya::{Btf, Ebpf, EbpfLoader, include_bytes_aligned};
use peermon_model::{Instant, LabelValues, Metric, Sample};
use std::fmt;
use std::time::Duration;

/// The compiler that built the eBPF object, or the reason the prebuilt object was used.
const OBJECT_ORIGIN: &str = env!("PEERMON_BPF_FROM");

static OBJECT: &[u8] = include_bytes_aligned!(concat!(env!("OUT_DIR"), "/capture.o"));

/// The oldest kernel with the task state field and tracepoint arguments that the programs expect.
const KERNEL_MIN: (u32, u32) = (5, 14);
/// Prometheus bucket bounds as powers of two, from 2^10 ns (1 µs) to 2^34 ns (17 s). Using every
/// second power limits a histogram to 14 buckets, including `+Inf`.
const BUCKET_POWERS: [usize; 13] = [10, 12, 14, 16, 18, 20, 22, 24, 26, 28, 30, 32, 34];

/// A group of eBPF programs for one measurement. Each group loads independently.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Probe {
    /// Time that runnable tasks wait for a CPU.
    RunQueue,
    /// Latency of block I/O requests.
    Block,
    /// Round-trip time of TCP connections.
    TcpRtt,
    /// Retransmitted TCP segments.
    TcpRetransmits,
}

impl Probe {
    const ALL: [Probe; 4] = [
        Probe::RunQueue,
        Probe::Block,
        Probe::TcpRtt,
        Probe::TcpRetransmits,
    ];

    /// Returns the names of the programs in `bpf/capture.bpf.c` and their tracepoints.
    const fn programs(self) -> &'static [(&'static str, &'static str)] {
        match self {
            // Attach the program that removes map entries first, so that none leak.
            Probe::RunQueue => &[
                ("switch_to", "sched_switch"),
                ("wakeup", "sched_wakeup"),
                ("wakeup_new", "sched_wakeup_new"),
            ],
            Probe::Block => &[
                ("complete", "block_rq_complete"),
                ("issue", "block_rq_issue"),
            ],
            Probe::TcpRtt => &[("segment", "tcp_probe")],
            Probe::TcpRetransmits => &[("retransmit", "tcp_retransmit_skb")],
        }
    }
}

impl fmt::Display for Probe {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Probe::RunQueue => "run queues",
            Probe::Block => "block I/O",
            Probe::TcpRtt => "TCP round trips",
            Probe::TcpRetransmits => "TCP retransmits",
        })
    }
}

/// The loaded eBPF programs. The kernel unloads them when this is dropped or the process exits.
pub struct Capture {
    /// Keeps the programs loaded.
    bpf: Ebpf,
    probes: Vec<Probe>,
    rejected: Vec<(Probe, String)>,
    histograms: PerCpuArray<MapData, RawHistogram>,
    counters: PerCpuArray<MapData, u64>,
    epoch_map: Array<MapData, u64>,
    epoch: u64,
    states: Vec<HistogramState>,
    /// Time and value of the previous retransmit count.
    retransmits: Option<(Instant, u64)>,
    dropped: [(Probe, LabelValues); 2],
    bucket_labels: Vec<(usize, LabelValues)>,
    inf_label: LabelValues,
}

/// A histogram's map index, metrics and previous reading.
struct HistogramState {
    index: u32,
    probe: Probe,
    metrics: HistogramMetrics,
    previous: Histogram,
}

/// Indices into the `counters` map in `bpf/capture.bpf.c`.
const RETRANSMITS: u32 = 0;
const RUNQ_DROPS: u32 = 1;
const BLOCK_DROPS: u32 = 2;

impl fmt::Debug for Capture {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Capture")
            .field("probes", &self.probes)
            .field("rejected", &self.rejected)
            .finish_non_exhaustive()
    }
}

impl Capture {
    /// Loads and attaches the programs. Blocks for about 50 ms, mostly to parse the kernel's BTF.
    ///
    /// # Errors
    ///
    /// Fails if no probe can be loaded. See [`Capture::rejected`] for partial failures.
    pub fn load() -> Result<Self, LoadError> {
        if OBJECT.is_empty() {
            return Err(LoadError::NotBuilt(OBJECT_ORIGIN));
        }
        let release = rustix::system::uname()
            .release()
            .to_string_lossy()
            .into_owned();
        if parse_version(&release).is_some_and(|found| found < KERNEL_MIN) {
            return Err(LoadError::OldKernel { found: release });
        }

        let btf = Btf::from_sys_fs().map_err(|e| LoadError::NoBtf(error_chain(&e)))?;
        let mut bpf = EbpfLoader::new()
            .btf(&btf)
            .load(OBJECT)
            .map_err(|e| load_error(&e))?;

        let mut probes = Vec::new();
        let mut rejected = Vec::new();
        let mut first_error = None;
        for probe in Probe::ALL {
            match attach(&mut bpf, &btf, probe) {
                Ok(()) => probes.push(probe),
                Err(e) => {
                    detach(&mut bpf, probe);
                    rejected.push((probe, error_chain(&*e)));
                    first_error.get_or_insert_with(|| load_error(&*e));
                }
            }
        }

        if let (true, Some(error)) = (probes.is_empty(), first_error) {
            return Err(error);
        }
        Capture::from_loaded(bpf, probes, rejected).map_err(|e| LoadError::Other(e.to_string()))
    }

    fn from_loaded(
        mut bpf: Ebpf,
        probes: Vec<Probe>,
        rejected: Vec<(Probe, String)>,
    ) -> Result<Self, ReadError> {
        let owners = [Probe::RunQueue, Probe::Block, Probe::TcpRtt, Probe::TcpRtt];
        let states = owners
            .into_iter()
            .zip(metrics::histogram_metrics())
            .zip(0..);
        let states = states.map(|((probe, metrics), index)| HistogramState {
            index,
            probe,
            metrics,
            previous: Histogram::EMPTY,
        });
        let label = |power: &usize| (*power, [format!("{}", (*power as f64).exp2() / 1e9)].into());
        Ok(Capture {
            states: states.filter(|r| probes.contains(&r.probe)).collect(),
            histograms: take_map(&mut bpf, "histograms")?,
            counters: take_map(&mut bpf, "counters")?,
            epoch_map: take_map(&mut bpf, "epoch")?,
            epoch: 0,
            retransmits: None,
            dropped: [
                (Probe::RunQueue, ["runq"].into()),
                (Probe::Block, ["block"].into()),
            ],
            bucket_labels: BUCKET_POWERS.iter().map(label).collect(),
            inf_label: ["+Inf"].into(),
            bpf,
            probes,
            rejected,
        })
    }

    /// Returns the active probes.
    pub fn probes(&self) -> &[Probe] {
        &self.probes
    }

    /// Returns the probes that failed to load, with their errors.
    pub fn rejected(&self) -> &[(Probe, String)] {
        &self.rejected
    }

    /// Appends samples for the time since the previous call. Percentiles are omitted if there were
    /// no events.
    ///
    /// # Errors
    ///
    /// Fails if a map cannot be accessed. Samples already appended remain valid.
    pub fn read(&mut self, now: Instant, out: &mut Vec<Sample>) -> Result<(), ReadError> {
        let closed_epoch = self.epoch;
        self.epoch += 1;
        self.epoch_map
            .set(0, &self.epoch, 0)
            .map_err(|e| read_error("epoch", &e))?;

        for state in &mut self.states {
            let raw = self
                .histograms
                .get(&state.index, 0)
                .map_err(|e| read_error("histograms", &e))?;
            let total = Histogram::merge(raw.iter(), closed_epoch);
            let delta = total.since(&state.previous);
            push_if_some(out, state.metrics.p50, delta.quantile(0.5));
            push_if_some(out, state.metrics.p99, delta.quantile(0.99));
            if let Some(max) = state.metrics.max {
                push_if_some(out, max, (delta.max > 0).then_some(delta.max as f64 / 1e9));
            }

            if let Some(cumulative) = &state.metrics.cumulative {
                let bucket = |label: &LabelValues, n: u64| {
                    Sample::labelled(cumulative.bucket, label, n as f64)
                };
                out.extend(
                    self.bucket_labels
                        .iter()
                        .map(|(power, label)| bucket(label, total.count_below(*power))),
                );
                let count = total.count();
                out.push(bucket(&self.inf_label, count));
                out.push(Sample::new(cumulative.sum, total.sum as f64 / 1e9));
                out.push(Sample::new(cumulative.count, count as f64));
            }
            state.previous = total;
        }

        if self.probes.contains(&Probe::TcpRetransmits) {
            let count = self.counter(RETRANSMITS)?;
            let previous = self.retransmits.replace((now, count));
            let rate = previous
                .and_then(|(then, old)| per_second(count.wrapping_sub(old), now.since(then)));
            push_if_some(out, metrics::RETRANSMITS, rate);
        }

        for ((probe, label), index) in self.dropped.iter().zip([RUNQ_DROPS, BLOCK_DROPS]) {
            if self.probes.contains(probe) {
                out.push(Sample::labelled(
                    metrics::DROPPED,
                    label,
                    self.counter(index)? as f64,
                ));
            }
        }
        Ok(())
    }

    fn counter(&self, index: u32) -> Result<u64, ReadError> {
        let raw = self
            .counters
            .get(&index, 0)
            .map_err(|e| read_error("counters", &e))?;
        Ok(raw.iter().fold(0, |sum, n| sum.wrapping_add(*n)))
    }

    /// Returns the program ids, as listed by `bpftool prog`.
    ///
    /// # Errors
    ///
    /// Fails if the kernel does not return program information.
    pub fn program_ids(&self) -> Result<Vec<u32>, ReadError> {
        let programs = self.probes.iter().flat_map(|p| p.programs());
        let ids = programs
            .filter_map(|(name, _)| Some(self.bpf.program(name)?.info().map(|i| i.id())))
            .collect::<Result<_, _>>();
        ids.map_err(|e| ReadError {
            map: "program ids",
            cause: error_chain(&e),
        })
    }
}

fn attach(bpf: &mut Ebpf, btf: &Btf, probe: Probe) -> Result<(), Box<dyn std::error::Error>> {
    for (name, tracepoint) in probe.programs() {
        let program = bpf
            .program_mut(name)
            .ok_or_else(|| format!("program {name} not found"))?;
        let program: &mut BtfTracePoint = program.try_into()?;
        program.load(tracepoint, btf)?;
        program.attach()?;
    }
    Ok(())
}

/// Unloads those of a probe's programs that are loaded.
fn detach(bpf: &mut Ebpf, probe: Probe) {
    for (name, _) in probe.programs() {
        if let Some(Ok(program)) = bpf.program_mut(name).map(<&mut BtfTracePoint>::try_from) {
            program.unload().ok();
        }
    }
}

fn take_map<T: TryFrom<Map, Error = MapError>>(
    bpf: &mut Ebpf,
    name: &'static str,
) -> Result<T, ReadError> {
    let map = bpf.take_map(name).ok_or(ReadError {
        map: name,
        cause: "map not found".into(),
    })?;
    map.try_into().map_err(|e: MapError| read_error(name, &e))
}

fn read_error(map: &'static str, e: &MapError) -> ReadError {
    ReadError {
        map,
        cause: error_chain(e),
    }
}

pub(crate) fn load_error(e: &(dyn std::error::Error + 'static)) -> LoadError {
    match find_io_error(e)
        .and_then(std::io::Error::raw_os_error)
        .map(rustix::io::Errno::from_raw_os_error)
    {
        Some(rustix::io::Errno::PERM | rustix::io::Errno::ACCESS) => {
            LoadError::PermissionDenied(error_chain(e))
        }
        _ => LoadError::Other(error_chain(e)),
    }
}

/// Returns the major and minor version of a kernel release string.
fn parse_version(release: &str) -> Option<(u32, u32)> {
    let mut numbers = release.split(|c: char| !c.is_ascii_digit());
    Some((numbers.next()?.parse().ok()?, numbers.next()?.parse().ok()?))
}

fn per_second(n: u64, elapsed: Duration) -> Option<f64> {
    (!elapsed.is_zero()).then(|| n as f64 / elapsed.as_secs_f64())
}

fn push_if_some(out: &mut Vec<Sample>, metric: &'static Metric, value: Option<f64>) {
    out.extend(value.map(|v| Sample::new(metric, v)));
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn kernel_release_is_parsed() {
        let check = |release: &str, expected: Option<(u32, u32)>| {
            assert_eq!(parse_version(release), expected, "{release}");
        };
        check("6.18.44-fc-v595", Some((6, 18)));
        check("5.14.0-427.el9.x86_64", Some((5, 14)));
        check("6.1", Some((6, 1)));
        check("4.18.0-553.el8_10.x86_64", Some((4, 18)));
        check("strange", None);
        assert!(
            parse_version("5.4.0").expect("numbers") < KERNEL_MIN
                && parse_version("5.14.0").expect("numbers") >= KERNEL_MIN
        );
    }

    #[test]
    fn prebuilt_object_matches_source() {
        let file = |name: &str| {
            let path = std::path::Path::new(env!("CARGO_MANIFEST_DIR"))
                .join("bpf")
                .join(name);
            std::fs::read(&path).unwrap_or_else(|e| panic!("{}: {e}", path.display()))
        };
        let source: Vec<u8> = ["kernel.h", "capture.bpf.c", "build.sh"]
            .into_iter()
            .flat_map(file)
            .collect();
        let hash = ring::digest::digest(&ring::digest::SHA256, &source);
        let hex: String = hash.as_ref().iter().map(|b| format!("{b:02x}")).collect();
        let recorded = String::from_utf8(file("capture.o.source")).expect("a hash");

        assert_eq!(
            recorded.trim(),
            hex,
            "the source has changed: run crates/adapters/ebpf/bpf/build.sh, which needs clang, \
             and commit both"
        );
        assert!(has_all_programs(&file("capture.o")));
    }

    /// Returns `true` if the object has a section for every tracepoint.
    fn has_all_programs(object: &[u8]) -> bool {
        let object = String::from_utf8_lossy(object);
        Probe::ALL
            .iter()
            .flat_map(|p| p.programs())
            .all(|(_, tracepoint)| object.contains(&format!("tp_btf/{tracepoint}")))
    }
}
