//! Engine configuration and protocol constants.
use peermon_model::{AllowList, limits};
use peermon_options::options;
use peermon_options::syntax::{
    Bandwidth, Boolean, DAY, Integer, Networks, SECOND, Size, Syntax, Time,
};
use std::net::SocketAddr;
use std::time::Duration;

options! {
    /// Gossip configuration of one node. Each doc comment is also the help text of an option.
    "gossip." => pub struct Config {
        /// Interval for sampling and publishing vitals (125ms to 16s, a multiple of 1/64 s).
        /// Use the same value on all nodes. A shorter period gives fresher values at
        /// proportionally higher network and CPU cost. Failures are detected after two
        /// periods.
        #[serde(with = "Time::<125, { 16 * SECOND }>")]
        period as "period": Duration = Duration::from_secs(1), Restart;

        /// Gossip bandwidth budget in bytes per second (500B to 1GB), or "0" for no limit.
        /// The cluster uses the median of all budgets and doubles its publishing interval, up
        /// to 16s, until the traffic fits. This also slows failure detection. Large changes
        /// in vitals are still sent immediately.
        #[serde(with = "Bandwidth")]
        budget as "budget": u32 = 32_000, Restart;

        /// Receive and serve cluster data without publishing this host or making it eligible
        /// for placement. Useful for login nodes and dashboards.
        #[serde(with = "Boolean")]
        listen_only as "listen_only": bool = false, Restart;

        /// Discover members on the LAN by multicast. Optional if seeds are configured.
        /// Announcements are small, infrequent and encrypted with the cluster key.
        #[serde(with = "Boolean")]
        discovery as "discovery.enabled": bool = true, Restart;

        /// Up to 256 networks to exchange gossip with, such as ["10.0.0.0/8",
        /// "fd00::/8"]. An empty list allows all. Other packets are dropped before
        /// decryption, so the list must cover every member. The cluster key is required in
        /// any case.
        #[serde(with = "Networks")]
        allow: AllowList = AllowList::default(), Reload;

        /// Hard limit on vitals traffic in bytes per second (1kB to 1GB), as a safeguard
        /// against message storms. Excess updates wait for the next period. Suspicions and
        /// acknowledgements are exempt. 1,000 nodes with a 1s period need about 8kB.
        #[serde(with = "Size::<1_000, 1_000_000_000>")]
        rate_max: f64 = 256e3, Restart;

        /// Largest cluster in which zones exchange all their nodes (2 to 100000). In larger
        /// clusters, each zone exports only its relays, best nodes and totals. Use the same
        /// value on all nodes. Has no effect with a single zone.
        #[serde(with = "Integer::<usize, 2, 100_000>")]
        members_full: usize = limits::MEMBERS_FULL, Restart;

        /// Maximum number of members (2 to 65534). Further members are rejected and counted.
        /// This bounds memory use, which is about 2 kB per member.
        #[serde(with = "Integer::<usize, 2, 65_534>")]
        members_max: usize = limits::MEMBERS_MAX, Restart;

        /// Time after which default listings hide a node that is down or stopped (10s to 366d), if
        /// it is in a summarised zone. Other nodes stay listed until they are forgotten.
        #[serde(with = "Time::<{ 10 * SECOND }, { 366 * DAY }>")]
        hide_after: Duration = Duration::from_mins(10), Restart;

        /// Time after which gossip drops a node that is down or stopped (10s to 366d). Must be
        /// longer than hide_after. Until then the node is pinged occasionally, which lets the
        /// cluster recover from a partition. Its own zone lists it until it is forgotten.
        #[serde(with = "Time::<{ 10 * SECOND }, { 366 * DAY }>")]
        remove_after: Duration = Duration::from_hours(24), Restart;
    }
    other_fields {
        /// Addresses through which to join the cluster, retried indefinitely.
        seeds: Vec<SocketAddr> = Vec::new();
        /// Whether the caller has an IPv4 and an IPv6 socket, respectively.
        families: (bool, bool) = (true, true);
    }
}

/// Minimum and maximum publishing period.
pub const PERIODS: (Duration, Duration) = (Duration::from_millis(125), Duration::from_secs(16));

/// Protocol constants, tuned in simulation. See `docs/internals/gossip.md`.
pub(crate) mod consts {
    use std::time::Duration;

    /// Initial UDP payload limit. With IPv6 and UDP headers this is 1,400 bytes, which fits tunnels
    /// and VPNs.
    pub(crate) const PAYLOAD_MAX: usize = 1_352;
    /// Fallback payload limit, which fits the minimum IPv6 MTU.
    pub(crate) const PAYLOAD_SAFE: usize = 1_172;
    /// Bytes per datagram outside its sections: IP, UDP, header, preamble and authentication tag.
    pub(crate) const DATAGRAM_OVERHEAD: usize = 71;
    /// Size of the IPv4 and UDP headers, for traffic accounting.
    pub(crate) const IP_UDP_HEADER_BYTES: usize = 28;
    /// Maximum number of open links, chosen so that a link id fits in a byte.
    pub(crate) const LINKS_MAX: usize = 200;
    /// Largest capacity that an empty event queue retains.
    pub(crate) const EVENTS_IDLE_CAPACITY: usize = 16;
    /// Delay from the start of a period to sampling. It exceeds [`CLOCK_SLEW`] so that a backward
    /// slew cannot move the sample into the previous period.
    pub(crate) const WAVE_OFFSET: Duration = Duration::from_millis(6);
    const _: () = assert!(WAVE_OFFSET.as_micros() as i64 > CLOCK_SLEW);
    /// Time a wave needs to cross a LAN. Requesting missing rows earlier causes duplicates.
    pub(crate) const WAVE_DURATION: Duration = Duration::from_millis(80);
    /// Time a forwarded row is delayed so that other rows can share its packet.
    pub(crate) const BATCH_DELAY: Duration = Duration::from_millis(8);
    /// Replaces [`BATCH_DELAY`] while clocks are unsynchronised and rows arrive spread out.
    pub(crate) const BATCH_DELAY_UNLOCKED: Duration = Duration::from_millis(64);
    /// Minimum batching delay and maximum added jitter for suspicions. Per-link jitter makes it
    /// unlikely that both ends send each other the same message.
    pub(crate) const SUSPICION_DELAY: (Duration, Duration) =
        (Duration::from_millis(1), Duration::from_millis(4));
    /// Minimum batching delay and maximum added jitter for flooded records.
    pub(crate) const RECORD_DELAY: (Duration, Duration) =
        (Duration::from_millis(2), Duration::from_millis(6));
    /// Minimum batching delay and maximum added jitter for claims.
    pub(crate) const CLAIM_DELAY: (Duration, Duration) =
        (Duration::from_millis(1), Duration::from_millis(7));
    /// Batching delay for urgent messages, such as grafts and their responses.
    pub(crate) const URGENT_DELAY: Duration = Duration::from_millis(2);
    /// Maximum time a prune waits to be piggybacked on another packet.
    pub(crate) const PRUNE_DELAY: Duration = Duration::from_millis(20);
    /// Maximum time an acknowledgement waits to be piggybacked on another packet.
    pub(crate) const ACK_DELAY: Duration = Duration::from_millis(12);
    /// Number of data packets that forces an immediate acknowledgement, so that the 32-bit bitmap
    /// cannot overflow.
    pub(crate) const ACK_EVERY: u32 = 8;
    /// Time for which each lost packet disables deferred acknowledgements.
    pub(crate) const LOSS_PENALTY: Duration = Duration::from_secs(10);
    /// Cap on the accumulated loss penalty.
    pub(crate) const LOSS_PENALTY_MAX: Duration = Duration::from_secs(60);
    /// Maximum number of unacknowledged packets per link.
    pub(crate) const WINDOW: usize = 16;
    /// Replaces [`WINDOW`] for an overloaded peer, which sends packets but acknowledges none.
    pub(crate) const WINDOW_BUSY: usize = 2;
    /// Minimum retransmission timeout.
    pub(crate) const RTO_MIN: Duration = Duration::from_millis(20);
    /// Retransmission timeout before the first RTT sample.
    pub(crate) const RTO_INITIAL: Duration = Duration::from_millis(100);
    /// Maximum retransmission timeout.
    pub(crate) const RTO_MAX: Duration = Duration::from_secs(2);
    /// Margin added to the RTT before fast retransmission. The packet may still have been in the
    /// peer's socket buffer when the peer replied.
    pub(crate) const FAST_RETRANSMIT_MARGIN: Duration = Duration::from_millis(4);
    /// Consecutive timeouts with a silent peer after which a link stalls and stops sending data.
    pub(crate) const STALL_TIMEOUTS: u8 = 4;
    /// Number of unanswered pings before a neighbour is suspected.
    pub(crate) const PINGS: u8 = 4;
    pub(crate) const PING_INTERVAL: Duration = Duration::from_millis(40);
    /// Additional pings while most neighbours are silent, which give other monitors time to
    /// confirm.
    pub(crate) const ISOLATED_EXTRA_PINGS: u8 = 3;
    /// Number of random members that an isolated node contacts per wave.
    pub(crate) const ISOLATED_CONTACTS: usize = 6;
    /// A packet received up to this long before a wave counts as a heartbeat for that wave.
    pub(crate) const SILENT_SLACK: Duration = Duration::from_millis(20);
    /// Number of monitors that must agree on a suspicion, if the cluster has that many.
    pub(crate) const QUORUM: usize = 2;
    /// Periods without a row after which a member is declared down even without a quorum. Local
    /// pauses are not counted.
    pub(crate) const SILENCE_PERIODS: u32 = 5;
    /// Replaces [`SILENCE_PERIODS`] for a member whose first row has not arrived.
    pub(crate) const SILENCE_PERIODS_NEWCOMER: u32 = 10;
    /// Cap, in periods, on the age of a late row when it is used as evidence of liveness.
    pub(crate) const LATE_ROW_PERIODS: u32 = 3;
    /// Periods since its last row before suspecting a neighbour that never used its link.
    pub(crate) const GRACE_PERIODS: u32 = 1;
    /// Grace period of a neighbour without a row, which may still be receiving the table.
    pub(crate) const JOIN_GRACE_PERIODS: u32 = 6;
    /// Burst limit for local claim updates. Each update costs every node about 100 bytes.
    pub(crate) const CLAIM_BURST: f64 = 256.0;
    /// Sustained rate limit for local claim updates.
    pub(crate) const CLAIMS_PER_SECOND: f64 = 16.0;
    /// Rate limit for received claim updates, per claimant. It exceeds the sender's limit because
    /// all claims arrive together after a partition.
    pub(crate) const CLAIM_UPDATES_PER_SECOND: u32 = 1_024;
    /// Timer delay that indicates a local pause. The node then raises no suspicions in that wave.
    pub(crate) const TIMER_TOLERANCE: Duration = Duration::from_millis(100);
    /// Clock error, in microseconds, above which the clock counts as unlocked.
    pub(crate) const CLOCK_ERROR_MAX: i64 = 50_000;
    /// Lead of a peer's clock, in microseconds, above which the local clock steps forward.
    pub(crate) const CLOCK_STEP: i64 = 100_000;
    /// Maximum clock adjustment per period, in microseconds.
    pub(crate) const CLOCK_SLEW: i64 = 5_000;
    /// Peer offsets are clamped to this many microseconds around their median. This exceeds both
    /// the drift per period and the path asymmetry of a LAN.
    pub(crate) const CLOCK_OUTLIER: i64 = 2_000;
    /// Weight of the clock offset towards the zone's relays, relative to the mean of all peers.
    pub(crate) const CLOCK_RELAY_WEIGHT: i64 = 3;
    /// Divides the offset to other zones that a relay corrects per wave. The gain is low because
    /// inter-zone samples can be seconds old.
    pub(crate) const CLOCK_INTER_ZONE_DIVISOR: i64 = 8;
    /// Number of rings in a small cluster.
    pub(crate) const RINGS_MIN: usize = 2;
    /// Member count from which all rings are used.
    pub(crate) const LARGE_CLUSTER: usize = 128;
    /// Number of rings in a large cluster.
    pub(crate) const RINGS_MAX: usize = 3;
    /// Largest cluster that uses a full mesh. Its nodes have four neighbours, as with two rings.
    pub(crate) const MESH_MAX: usize = 5;
    /// Periods after which a change is published even if it is within the deadband.
    pub(crate) const KEYFRAME_PERIODS: u32 = 16;
    /// In a multi-zone cluster, time after which a new but silent link gets a handshake.
    pub(crate) const HANDSHAKE_AFTER: Duration = Duration::from_millis(200);
    /// Maximum number of members with suspicions queued on a stalled link.
    pub(crate) const STALLED_SUSPICIONS_MAX: usize = 256;
    /// Time for which suspicions are still forwarded after a member is declared down.
    pub(crate) const SUSPICION_RETENTION: Duration = Duration::from_secs(5);
    /// A new inter-zone link is sent the failures that happened within this window.
    pub(crate) const DOWN_REPORT_WINDOW: Duration = Duration::from_secs(30);
    /// Maximum number of failures sent on a new inter-zone link. The rest are detected by timeout.
    pub(crate) const DOWN_REPORTS_MAX: usize = 64;
    /// Assumed row size, used before the first measurement and wherever all nodes must agree.
    pub(crate) const ROW_BYTES: f64 = 4.5;
    /// Maximum thinning factor: at least one row in this many is forwarded to other zones.
    pub(crate) const THINNING_MAX: u32 = 64;
    /// Missed periods after which a remote member is presumed to be no longer exported. Its row is
    /// then requested only once per wave.
    pub(crate) const UNEXPORTED_PERIODS: u32 = 2;
    /// Minimum number of repair requests in a wave for their outcome to affect the backoff.
    pub(crate) const REPAIR_SAMPLES_MIN: usize = 8;
    /// Consecutive waves of mostly spurious repair requests that increase the backoff.
    pub(crate) const REPAIR_BACKOFF_WAVES: u8 = 3;
    /// Consecutive normal waves that decrease the repair backoff.
    pub(crate) const REPAIR_RECOVERY_WAVES: u8 = 8;
    /// Rows published before an origin's tree is first rebuilt.
    pub(crate) const EXPLORE_FIRST: u32 = 3;
    /// Growth factor of the row count between tree rebuilds.
    pub(crate) const EXPLORE_GROWTH: u32 = 3;
    /// Maximum interval between tree rebuilds, in rows.
    pub(crate) const EXPLORE_ROWS_MAX: u32 = 256;
    /// Maximum interval between tree rebuilds at periods below one second.
    pub(crate) const EXPLORE_TIME: Duration = Duration::from_secs(256);
    /// Minimum age at which a link that is on neither end's rings is retired.
    pub(crate) const RETIRE_AFTER: Duration = Duration::from_secs(5);
    /// Minimum number of periods for which a retiring link delivers rows while its trees move.
    pub(crate) const RETIRE_PERIODS: u32 = 2;
    /// Maximum number of periods for which a retiring link delivers rows that no other link
    /// provides.
    pub(crate) const RETIRE_PERIODS_MAX: u32 = 20;
    /// Periods of silence after which a non-ring link is closed.
    pub(crate) const IDLE_PERIODS: u32 = 4;
    /// Initial interval between attempts to reach a seed.
    pub(crate) const SEED_RETRY_MIN: Duration = Duration::from_millis(250);
    /// Maximum interval between attempts to reach a seed.
    pub(crate) const SEED_RETRY_MAX: Duration = Duration::from_secs(10);
    /// Time a joining node waits for the first record before it repeats the handshake.
    pub(crate) const TABLE_TIMEOUT: Duration = Duration::from_secs(1);
    /// Initial interval between attempts to reach a member that is down.
    pub(crate) const RECONNECT_MIN: Duration = Duration::from_secs(2);
    /// Maximum interval between attempts to reach a member that is down.
    pub(crate) const RECONNECT_MAX: Duration = Duration::from_secs(60);
    /// Time for which the newest version among removed members is the lower bound for first rows.
    /// No peer holds older rows after that.
    pub(crate) const REMOVED_VERSION_TTL: Duration = Duration::from_secs(3600);
    /// Number of concurrent table transfers at which joining nodes are redirected. At twice this
    /// number they are rejected.
    pub(crate) const SYNCS_MAX: usize = 8;
    /// Approximate size of a signed record.
    pub(crate) const RECORD_BYTES: f64 = 300.0;
    /// Number of non-ring links at which joining nodes are redirected, because each link adds
    /// traffic.
    pub(crate) const EXTRA_LINKS_MAX: usize = 32;
    /// Token bucket capacity in seconds of `rate_max`. Joins and partition recovery are bursty.
    pub(crate) const BURST_SECONDS: f64 = 32.0;
    /// Maximum overdraft of the token bucket by urgent traffic, in seconds of `rate_max`.
    pub(crate) const DEBT_SECONDS: f64 = 1.0;
    /// Cap on the row budget, as a fraction of `rate_max`.
    pub(crate) const ROWS_RATIO_MAX: f64 = 0.75;
    /// Tokens reserved for rows, in seconds of `rate_max`, so that table transfers cannot starve
    /// them.
    pub(crate) const ROWS_RESERVE_SECONDS: f64 = 2.0;
    /// Delay before a rate-limited flush is retried.
    pub(crate) const RATE_LIMIT_RETRY: Duration = Duration::from_millis(50);
    /// Rate limit for each of cookie requests, joins and probes, which bounds their CPU cost.
    pub(crate) const HELLOS_PER_SECOND: u32 = 500;
    /// Time for which a rejected node's record is not requested again.
    pub(crate) const REJECTED_TTL: Duration = Duration::from_secs(60);
    /// Maximum number of rejected nodes that are remembered.
    pub(crate) const REJECTED_MAX: usize = 4_096;
    /// Length of the time slot that a cookie is bound to.
    pub(crate) const COOKIE_SLOT: Duration = Duration::from_secs(30);
    /// Time without a new record after which a joining node considers its table complete.
    pub(crate) const INITIAL_SYNC_IDLE: Duration = Duration::from_millis(30);
    /// Maximum time a joining node waits for the table before it opens ring links.
    pub(crate) const INITIAL_SYNC_MAX: Duration = Duration::from_millis(500);
    /// Overall timeout of the initial sync on slow paths, in round trips.
    pub(crate) const INITIAL_SYNC_RTTS: u32 = 8;
    /// Time after which a node exports its zone even if its table never matched a neighbour's.
    pub(crate) const ZONE_SYNC_TIMEOUT: Duration = Duration::from_secs(30);
    /// Interval between multicast discovery announcements.
    pub(crate) const ANNOUNCE_INTERVAL: Duration = Duration::from_secs(20);
    /// Number of other announcers that suppresses the local announcement. Also limits concurrent
    /// handshakes with announcers.
    pub(crate) const ANNOUNCERS: usize = 8;
    /// Versions more than this many ticks in the future are rejected.
    pub(crate) const FUTURE_TICKS: i32 = 64;
    /// Number of incarnation conflicts that indicates a cloned node key. A single conflict can
    /// result from a lost state file.
    pub(crate) const DUPLICATE_ID_CONFLICTS: u32 = 2;
    /// The longest time for which a node defends its ID against a clone.
    pub(crate) const DUPLICATE_ID_DEFENCE_MAX: Duration = Duration::from_mins(2);
    /// Time without an incarnation conflict after which the next one has a new cause.
    pub(crate) const DUPLICATE_ID_QUIET: Duration = Duration::from_mins(1);
    /// How much longer than a clone a node must have run to count as established.
    pub(crate) const DUPLICATE_ID_LEAD: Duration = Duration::from_secs(5);
}
