//! Memory, swap and paging statistics, from `/proc/meminfo` and `/proc/vmstat`.

use super::{Collector, Round, Setup};
use crate::container::{CachedLimits, MemoryLimit, is_lxc_guest};
use crate::error::FirstError;
use crate::metrics::{by_name_suffix, metrics, push, push_opt, vital};
use crate::oom::NodeKills;
use crate::rate::{RateTracker, per_second};
use peermon_host::CollectError;
use peermon_host::file::PolledFile;
use peermon_host::text::{parse_u64, split_fields};
use peermon_model::Unit::{Bytes, BytesPerSecond, Count};
use peermon_model::{Instant, Metric, Sample};

metrics! {
    AVAILABLE = vital("mem.available");
    SWAP_USED = vital("swap.used");
    SWAP_IN_RATE = &Metric::gauge("peermon_swap_in_bytes_per_second", BytesPerSecond,
        "Bytes read from swap space per second.");
    SWAP_OUT_RATE = &Metric::gauge("peermon_swap_out_bytes_per_second", BytesPerSecond,
        "Bytes written to swap space per second.");
    TOTAL = &Metric::gauge("node_memory_MemTotal_bytes", Bytes, "Total usable memory.");
    FREE = &Metric::gauge("node_memory_MemFree_bytes", Bytes,
        "Completely unused memory, excluding caches.");
    BUFFERS = &Metric::gauge("node_memory_Buffers_bytes", Bytes,
        "Memory used for block device buffers.");
    CACHED = &Metric::gauge("node_memory_Cached_bytes", Bytes,
        "Memory used for the page cache, including shared memory.");
    SWAP_CACHED = &Metric::gauge("node_memory_SwapCached_bytes", Bytes,
        "Memory whose contents are also in swap.");
    ACTIVE = &Metric::gauge("node_memory_Active_bytes", Bytes, "Recently used memory.");
    INACTIVE = &Metric::gauge("node_memory_Inactive_bytes", Bytes,
        "Memory that has not been used recently.");
    ACTIVE_ANON = &Metric::gauge("node_memory_Active_anon_bytes", Bytes,
        "Recently used anonymous memory.");
    INACTIVE_ANON = &Metric::gauge("node_memory_Inactive_anon_bytes", Bytes,
        "Anonymous memory that has not been used recently.");
    ACTIVE_FILE = &Metric::gauge("node_memory_Active_file_bytes", Bytes,
        "Recently used page cache.");
    INACTIVE_FILE = &Metric::gauge("node_memory_Inactive_file_bytes", Bytes,
        "Page cache that has not been used recently.");
    UNEVICTABLE = &Metric::gauge("node_memory_Unevictable_bytes", Bytes,
        "Memory that cannot be swapped out.");
    MLOCKED = &Metric::gauge("node_memory_Mlocked_bytes", Bytes, "Memory locked with mlock.");
    SWAP_TOTAL = &Metric::gauge("node_memory_SwapTotal_bytes", Bytes, "Total swap space.");
    SWAP_FREE = &Metric::gauge("node_memory_SwapFree_bytes", Bytes, "Swap space not in use.");
    ZSWAP = &Metric::gauge("node_memory_Zswap_bytes", Bytes, "Memory used by the zswap pool.");
    ZSWAPPED = &Metric::gauge("node_memory_Zswapped_bytes", Bytes,
        "Uncompressed size of the data in zswap.");
    DIRTY = &Metric::gauge("node_memory_Dirty_bytes", Bytes,
        "Modified file data waiting to be written to disk.");
    WRITEBACK = &Metric::gauge("node_memory_Writeback_bytes", Bytes,
        "File data currently being written to disk.");
    ANON = &Metric::gauge("node_memory_AnonPages_bytes", Bytes,
        "Anonymous memory (not backed by a file).");
    MAPPED = &Metric::gauge("node_memory_Mapped_bytes", Bytes,
        "Memory used by memory-mapped files.");
    SHARED = &Metric::gauge("node_memory_Shmem_bytes", Bytes, "Shared memory and tmpfs.");
    K_RECLAIMABLE = &Metric::gauge("node_memory_KReclaimable_bytes", Bytes,
        "Kernel memory that can be reclaimed under memory pressure.");
    SLAB = &Metric::gauge("node_memory_Slab_bytes", Bytes, "Memory used by kernel slab caches.");
    S_RECLAIMABLE = &Metric::gauge("node_memory_SReclaimable_bytes", Bytes,
        "Reclaimable slab memory.");
    S_UNRECLAIM = &Metric::gauge("node_memory_SUnreclaim_bytes", Bytes,
        "Unreclaimable slab memory.");
    KERNEL_STACK = &Metric::gauge("node_memory_KernelStack_bytes", Bytes,
        "Memory used by kernel stacks.");
    PAGE_TABLES = &Metric::gauge("node_memory_PageTables_bytes", Bytes,
        "Memory used by page tables.");
    NFS_UNSTABLE = &Metric::gauge("node_memory_NFS_Unstable_bytes", Bytes,
        "Data sent to an NFS server but not yet committed to stable storage.");
    BOUNCE = &Metric::gauge("node_memory_Bounce_bytes", Bytes,
        "Memory used for block device bounce buffers.");
    WRITEBACK_TMP = &Metric::gauge("node_memory_WritebackTmp_bytes", Bytes,
        "Memory used for FUSE writeback buffers.");
    COMMIT_LIMIT = &Metric::gauge("node_memory_CommitLimit_bytes", Bytes,
        "Limit on committed memory under strict overcommit accounting.");
    COMMITTED = &Metric::gauge("node_memory_Committed_AS_bytes", Bytes,
        "Memory committed to processes, whether or not it has been used.");
    VMALLOC_TOTAL = &Metric::gauge("node_memory_VmallocTotal_bytes", Bytes,
        "Size of the vmalloc address space.");
    VMALLOC_USED = &Metric::gauge("node_memory_VmallocUsed_bytes", Bytes,
        "Memory allocated with vmalloc.");
    PER_CPU = &Metric::gauge("node_memory_Percpu_bytes", Bytes,
        "Memory used by the per-CPU allocator.");
    CORRUPTED = &Metric::gauge("node_memory_HardwareCorrupted_bytes", Bytes,
        "Memory taken out of use because of hardware errors.");
    ANON_HUGE = &Metric::gauge("node_memory_AnonHugePages_bytes", Bytes,
        "Anonymous memory in transparent huge pages.");
    SHMEM_HUGE = &Metric::gauge("node_memory_ShmemHugePages_bytes", Bytes,
        "Shared memory in huge pages.");
    FILE_HUGE = &Metric::gauge("node_memory_FileHugePages_bytes", Bytes,
        "Page cache in huge pages.");
    HUGE_TOTAL = &Metric::gauge("node_memory_HugePages_Total", Count,
        "Number of pages in the huge page pool.");
    HUGE_FREE = &Metric::gauge("node_memory_HugePages_Free", Count,
        "Number of unallocated pages in the huge page pool.");
    HUGE_RESERVED = &Metric::gauge("node_memory_HugePages_Rsvd", Count,
        "Number of huge pages reserved but not yet allocated.");
    HUGE_SURPLUS = &Metric::gauge("node_memory_HugePages_Surp", Count,
        "Number of huge pages above the configured pool size.");
    HUGE_SIZE = &Metric::gauge("node_memory_Hugepagesize_bytes", Bytes, "Default huge page size.");
    HUGE_BYTES = &Metric::gauge("node_memory_Hugetlb_bytes", Bytes,
        "Memory in huge pages of all sizes.");
    DIRECT_4K = &Metric::gauge("node_memory_DirectMap4k_bytes", Bytes,
        "Memory in the kernel's direct map that uses 4 KiB pages.");
    DIRECT_2M = &Metric::gauge("node_memory_DirectMap2M_bytes", Bytes,
        "Memory in the kernel's direct map that uses 2 MiB pages.");
    DIRECT_1G = &Metric::gauge("node_memory_DirectMap1G_bytes", Bytes,
        "Memory in the kernel's direct map that uses 1 GiB pages.");
    OOM_KILL = &Metric::counter("node_vmstat_oom_kill", Count,
        "Number of processes killed by the OOM killer.");
    NODE_OOM_KILLS = &Metric::counter("peermon_mem_oom_kills_total", Count,
        "Number of processes killed because the node was out of memory, not at a cgroup's limit.");
    FAULTS = &Metric::counter("node_vmstat_pgfault", Count, "Page faults.");
    MAJOR_FAULTS = &Metric::counter("node_vmstat_pgmajfault", Count,
        "Page faults that required disk I/O.");
    PAGED_IN = &Metric::counter("node_vmstat_pgpgin", Count, "Data paged in from disk, in KiB.");
    PAGED_OUT = &Metric::counter("node_vmstat_pgpgout", Count, "Data paged out to disk, in KiB.");
    SWAPPED_IN = &Metric::counter("node_vmstat_pswpin", Count, "Pages read from swap space.");
    SWAPPED_OUT = &Metric::counter("node_vmstat_pswpout", Count, "Pages written to swap space.");
    KERNEL_AVAILABLE = &Metric::gauge("node_memory_MemAvailable_bytes", Bytes,
        "The kernel's estimate of available memory, ignoring ZFS and container limits.");
    SHMEM_PMD = &Metric::gauge("node_memory_ShmemPmdMapped_bytes", Bytes,
        "Shared memory mapped with huge pages.");
    VMALLOC_CHUNK = &Metric::gauge("node_memory_VmallocChunk_bytes", Bytes,
        "Largest free vmalloc block. Zero since Linux 4.4.");
}

struct Memory {
    meminfo: PolledFile,
    vmstat: PolledFile,
    limits: CachedLimits,
    /// ZFS ARC statistics. `None` under lxcfs, where `meminfo` describes the container but the ARC
    /// belongs to the host.
    arcstats: Option<PolledFile>,
    /// Cached key and metric for each line of `meminfo`. The line order is fixed for a given
    /// kernel.
    lines: Vec<(Vec<u8>, Option<&'static Metric>)>,
    page_bytes: u64,
    paging: Vec<(&'static str, &'static Metric)>,
    swapped: RateTracker<[Option<u64>; 2]>,
    node_kills: NodeKills,
}

pub(super) fn make(setup: &Setup) -> Box<dyn Collector> {
    let is_container = is_lxc_guest(&setup.root);
    Box::new(Memory {
        meminfo: setup.polled_file("proc/meminfo"),
        vmstat: setup.polled_file("proc/vmstat"),
        arcstats: (!is_container).then(|| setup.polled_file("proc/spl/kstat/zfs/arcstats")),
        lines: Vec::new(),
        limits: CachedLimits::new(&setup.root),
        page_bytes: setup.root.page_bytes(),
        paging: by_name_suffix(METRICS, "node_vmstat_").collect(),
        swapped: RateTracker::default(),
        node_kills: NodeKills::new(&setup.root),
    })
}

impl Collector for Memory {
    fn collect(&mut self, round: &Round, out: &mut Vec<Sample>) -> Result<(), CollectError> {
        let first = out.len();
        let meminfo = self.collect_meminfo(out);
        let (available, swap_used) = self.vitals(round.now, &out[first..]);
        push_opt(out, AVAILABLE, available);
        push_opt(out, SWAP_USED, swap_used);
        meminfo.and(self.collect_vmstat(round.now, out))
    }
}

impl Memory {
    fn collect_meminfo(&mut self, out: &mut Vec<Sample>) -> Result<(), CollectError> {
        let text = self.meminfo.read()?;
        let mut errors = FirstError::default();
        for (index, line) in text.lines().enumerate() {
            let mut fields = split_fields(line);
            let key = fields.next().unwrap_or_default();
            if self.lines.get(index).is_none_or(|(k, _)| k != key) {
                self.lines.truncate(index);
                self.lines.push((key.to_vec(), meminfo_metric(key)));
            }

            let Some(metric) = self.lines[index].1 else {
                continue;
            };
            let value =
                errors.check(text.parse_u64(fields.next(), peermon_host::text::lossy_str(key)));
            let scale = if fields.next() == Some(b"kB") {
                1024
            } else {
                1
            };
            push_opt(out, metric, value.map(|value| value.saturating_mul(scale)));
        }
        errors.finish()
    }

    /// Returns the node's available memory and used swap in bytes, given the kernel's figures.
    fn vitals(&mut self, now: Instant, meminfo: &[Sample]) -> (Option<u64>, Option<u64>) {
        let get = |metric: &Metric| {
            let sample = meminfo.iter().find(|s| s.metric.is(metric))?;
            Some(sample.value as u64)
        };
        // Linux before 3.14 has no `MemAvailable`. `Cached` includes tmpfs, which cannot be freed.
        let estimate = || {
            let caches = [BUFFERS, CACHED, S_RECLAIMABLE]
                .into_iter()
                .filter_map(get)
                .fold(0, u64::saturating_add);
            Some(get(FREE)?.saturating_add(caches.saturating_sub(get(SHARED).unwrap_or(0))))
        };
        // The kernel does not count the ZFS ARC as reclaimable.
        let zfs = self.arcstats.as_mut().map_or(0, reclaimable_arc_bytes);

        let limits = self.limits.get(now);
        let caps = [
            get(TOTAL),
            limits.memory.as_ref().map(MemoryLimit::available),
        ];
        let available = get(KERNEL_AVAILABLE).or_else(estimate).map(|bytes| {
            caps.into_iter()
                .flatten()
                .fold(bytes.saturating_add(zfs), u64::min)
        });
        let swap_used = match &limits.swap {
            Some(limit) => limit.used(),
            None => get(SWAP_TOTAL)
                .zip(get(SWAP_FREE))
                .map(|(total, free)| total.saturating_sub(free)),
        };
        (available, swap_used)
    }

    fn collect_vmstat(&mut self, now: Instant, out: &mut Vec<Sample>) -> Result<(), CollectError> {
        let Some(text) = self.vmstat.read_optional()? else {
            return Ok(());
        };
        let mut swapped = [None, None];
        let mut stalls = None;
        let mut kills = None;
        for line in text.lines() {
            // Skip most of the roughly 200 lines without splitting them.
            if !matches!(line[0], b'p' | b'o' | b'a') {
                continue;
            }
            let mut fields = split_fields(line);
            let key = fields.next().unwrap_or_default();
            if key.starts_with(b"allocstall") {
                let count = text.parse_u64(fields.next(), "allocstall")?;
                stalls = Some(count.saturating_add(stalls.unwrap_or(0)));
            }
            let Some((field, metric)) = self.paging.iter().find(|(k, _)| k.as_bytes() == key)
            else {
                continue;
            };
            let value = text.parse_u64(fields.next(), field)?;
            push(out, metric, value);
            match *field {
                "pswpin" => swapped[0] = Some(value),
                "pswpout" => swapped[1] = Some(value),
                "oom_kill" => kills = Some(value),
                _ => {}
            }
        }
        let node_kills = kills.map(|kills| self.node_kills.update(now, kills, stalls));
        push_opt(out, NODE_OOM_KILLS, node_kills);

        if let Some((seconds, old)) = self.swapped.replace(now, swapped) {
            for (i, rate) in [SWAP_IN_RATE, SWAP_OUT_RATE].into_iter().enumerate() {
                let pages = old[i]
                    .zip(swapped[i])
                    .and_then(|(old, new)| per_second(old, new, seconds));
                push_opt(out, rate, pages.map(|p| p * self.page_bytes as f64));
            }
        }
        Ok(())
    }
}

/// Returns the size of the ZFS ARC above its minimum, or 0 without ZFS.
fn reclaimable_arc_bytes(arcstats: &mut PolledFile) -> u64 {
    let Ok(Some(text)) = arcstats.read_optional() else {
        return 0;
    };
    // The columns are name, type and value.
    let field = |name: &[u8]| {
        let mut line = text
            .lines()
            .map(split_fields)
            .find_map(|mut fields| (fields.next() == Some(name)).then_some(fields))?;
        parse_u64(line.nth(1)?)
    };
    field(b"size")
        .zip(field(b"c_min"))
        .map_or(0, |(size, min_size)| size.saturating_sub(min_size))
}

/// Returns the metric for a `meminfo` key such as `Active(anon):`.
fn meminfo_metric(key: &[u8]) -> Option<&'static Metric> {
    let key = str::from_utf8(key)
        .ok()?
        .strip_suffix(':')?
        .replace('(', "_")
        .replace(')', "");
    by_name_suffix(METRICS, "node_memory_")
        .find(|(k, _)| k.strip_suffix("_bytes").unwrap_or(k) == key)
        .map(|(_, a)| a)
}
