//! Creates the memory ledger from the limit of the daemon's cgroup, and reports its full pools.

use peermon_model::memory::{Ledger, Pool};
use peermon_model::{Instant, Principal};
use peermon_platform::heap::HEAP;
use peermon_runtime::Context;
use std::collections::BTreeMap;
use std::fs;
use std::os::unix::fs::FileExt;
use std::path::Path;
use std::time::Duration;

/// How long a pool counts as full after a refusal. This is less than the `for` of the default rule
/// `monitoring-problem`, so that one refusal raises no alert.
const FULL_FOR: Duration = Duration::from_mins(1);
/// The least time between returns of free memory to the kernel.
const TRIM_INTERVAL: Duration = Duration::from_secs(30);
/// Less free memory than this is kept. Periodic work would fault it in again.
const TRIM_BYTES_MIN: usize = 1 << 20;
/// The holders of these pools report what they leave out, or return an error to whoever asked.
const REPORTED_BY_HOLDERS: [Pool; 4] =
    [Pool::Series, Pool::Alerts, Pool::Requests, Pool::Responses];

/// Shows the pools that have recently refused the work of the daemon itself as problems.
#[derive(Default)]
pub(crate) struct FullPools {
    /// The count of the refusals of each pool and of the process.
    counts: BTreeMap<&'static str, u64>,
    /// When the problem of each ends.
    ends: BTreeMap<&'static str, Instant>,
}

impl FullPools {
    /// Sets or clears the problem of each pool, and that of the process.
    pub(crate) fn report(&mut self, cx: &Context, now: Instant) {
        let pools = Pool::ALL
            .into_iter()
            .filter(|pool| !REPORTED_BY_HOLDERS.contains(pool));
        let usages = pools.map(|pool| cx.memory.usage(pool));
        let pools = usages.map(|usage| {
            (
                usage.pool.name(),
                "the pool",
                usage.refused,
                usage.last_refused,
            )
        });
        let process = cx.memory.process();
        let process = (
            "limit",
            "the daemon was near its limit, and",
            process.refused,
            process.last_refused,
        );

        for (name, subject, refused, principal) in pools.chain([process]) {
            let is_new = self.counts.insert(name, refused) != Some(refused);
            if let Some(principal) = principal.filter(|one| is_new && !is_caller(one)) {
                let problem = format!(
                    "{subject} had no room for {}; reduce that load, or raise the daemon's memory \
                     limit",
                    principal.describe()
                );
                cx.set_problem(&format!("memory.{name}"), Some(problem));
                self.ends.insert(name, now + FULL_FOR);
            }
        }
        for (name, _) in self.ends.extract_if(.., |_, end| *end <= now) {
            cx.set_problem(&format!("memory.{name}"), None);
        }
    }
}

/// Returns whether `principal` gets a refusal as the error of its request.
fn is_caller(principal: &Principal) -> bool {
    principal.is_client() || matches!(principal, Principal::Peer(_))
}

/// Tells the ledger what the process uses besides its heap, and returns free memory to the kernel.
pub(crate) struct ProcessMeter {
    statm: Option<fs::File>,
    trimmed: Instant,
    /// The least that the process has used besides its heap since then.
    overhead_min: usize,
}

impl ProcessMeter {
    pub(crate) fn new(now: Instant) -> Self {
        ProcessMeter {
            statm: None,
            trimmed: now,
            overhead_min: 0,
        }
    }

    /// Measures the process. Free memory is returned if enough has gathered, or if it could make the ledger refuse work.
    pub(crate) fn measure(&mut self, ledger: &Ledger, now: Instant) {
        let process = ledger.process();
        let overhead = process.used.saturating_sub(process.heap);
        self.overhead_min = self.overhead_min.min(overhead);
        let is_due = now.since(self.trimmed) >= TRIM_INTERVAL
            && (overhead >= self.overhead_min + TRIM_BYTES_MIN || self.statm.is_none());
        if is_due || process.used > process.limit / 2 {
            peermon_platform::allocator::trim();
            self.trimmed = now;
            self.overhead_min = usize::MAX;
        }
        HEAP.set_resident(self.private_bytes().unwrap_or(0));
    }

    /// Returns the resident memory that no file backs, which the kernel therefore cannot reclaim.
    fn private_bytes(&mut self) -> Option<usize> {
        if self.statm.is_none() {
            self.statm = fs::File::open("/proc/self/statm").ok();
        }
        let mut text = [0; 256];
        let length = self.statm.as_ref()?.read_at(&mut text, 0).ok()?;
        let fields = str::from_utf8(&text[..length]).ok()?.split(' ');
        let mut pages = fields.skip(1).flat_map(str::parse::<usize>);
        let [resident, shared] = [pages.next()?, pages.next()?];
        Some(resident.saturating_sub(shared) * rustix::param::page_size())
    }
}

/// Returns a ledger whose total suits this process.
pub(crate) fn ledger() -> Ledger {
    if peermon_platform::simulated().is_some() {
        return Ledger::default();
    }
    let memberships = fs::read_to_string("/proc/self/cgroup").unwrap_or_default();
    let limit = cgroup_limit(&memberships, Path::new("/sys/fs/cgroup"));
    let system = rustix::system::sysinfo();
    let machine = (system.totalram as usize).saturating_mul(system.mem_unit as usize);

    let ledger = Ledger::within(limit, machine, &HEAP);
    tracing::debug!(?limit, total = ledger.total(), "created the memory ledger");
    ledger
}

/// Returns the lowest limit, in bytes, of the process's cgroup and those above it.
fn cgroup_limit(memberships: &str, mount: &Path) -> Option<usize> {
    let version_1 = memberships.lines().find_map(|l| l.split_once(":memory:/"));
    let (root, own, file) = match version_1 {
        Some((_, own)) => (mount.join("memory"), own, "memory.limit_in_bytes"),
        None => {
            let own = memberships.lines().find_map(|l| l.strip_prefix("0::/"))?;
            (mount.to_path_buf(), own, "memory.max")
        }
    };

    // In a container, only the top of the path may exist.
    let ancestors = Path::new(own).ancestors();
    let texts = ancestors.filter_map(|path| fs::read_to_string(root.join(path).join(file)).ok());
    texts.filter_map(|text| text.trim().parse().ok()).min()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn pool_is_a_problem_for_a_while_after_each_refusal() {
        let cluster = peermon_runtime::testing::Cluster::new(1, &[]);
        let cx = cluster.node(0);
        let mut pools = FullPools::default();
        let mut memory = cx.memory.reservation(Pool::Recording, Principal::Daemon);
        for (seconds, is_refused, is_full) in [
            (0, false, false),
            (10, true, true),
            (60, true, true),
            (119, false, true),
            (120, false, false),
        ] {
            if is_refused {
                assert!(memory.grow(cx.memory.total()).is_err());
            }
            pools.report(&cx, Instant::from_millis(seconds * 1000));
            assert_eq!(
                cx.problems().contains_key("memory.recording"),
                is_full,
                "{seconds}"
            );
        }
    }

    #[tokio::test]
    async fn refused_request_is_no_problem() {
        let cluster = peermon_runtime::testing::Cluster::new(1, &[]);
        let cx = cluster.node(0);
        for pool in Pool::ALL {
            let mut memory = cx.memory.reservation(pool, Principal::User("ann".into()));
            assert!(memory.grow(2 * cx.memory.total()).is_err());
        }
        FullPools::default().report(&cx, Instant::from_millis(0));
        assert_eq!(cx.problems(), BTreeMap::new());
    }

    #[test]
    fn lowest_limit_above_the_process_applies() -> std::io::Result<()> {
        let mount = tempfile::tempdir()?;
        for (file, text) in [
            ("a/memory.max", "300\n"),
            ("a/b/memory.max", "max\n"),
            ("memory/memory.limit_in_bytes", "200\n"),
        ] {
            let path = mount.path().join(file);
            fs::create_dir_all(path.parent().expect("it is below the mount"))?;
            fs::write(path, text)?;
        }
        for (memberships, expected) in [
            ("0::/a/b\n", Some(300)),
            ("0::/\n", None),
            ("4:memory:/docker/1\n0::/a\n", Some(200)),
        ] {
            assert_eq!(cgroup_limit(memberships, mount.path()), expected);
        }
        Ok(())
    }
}
