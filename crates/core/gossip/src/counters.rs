/// Defines [`Counters`] from a list of fields, metric names and help texts.
macro_rules! counters {
    ($($field:ident = $name:literal, $help:literal;)*) => {
        /// Protocol counters since the engine started.
        #[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
        pub struct Counters {
            $(#[doc = $help] pub $field: u64,)*
        }

        impl Counters {
            /// Returns the name, help text and value of each counter.
            pub fn iter(&self) -> impl Iterator<Item = (&'static str, &'static str, u64)> {
                [$(($name, $help, self.$field)),*].into_iter()
            }
        }
    };
}

counters! {
    tx_datagrams = "gossip.tx.datagrams",
        "Datagrams sent.";
    tx_bytes = "gossip.tx.bytes",
        "Bytes sent, including IP and UDP headers.";
    rx_datagrams = "gossip.rx.datagrams",
        "Datagrams received.";
    rx_bytes = "gossip.rx.bytes",
        "Bytes received, including IP and UDP headers.";
    rows_received = "gossip.rows.received",
        "Rows received.";
    rows_new = "gossip.rows.new",
        "Rows received that were newer than the stored row.";
    rows_sent = "gossip.rows.sent",
        "Rows sent.";
    row_bytes_sent = "gossip.rows.sent.bytes",
        "Bytes of rows sent, excluding headers.";
    dict_bytes_sent = "gossip.dict.sent.bytes",
        "Bytes of handle dictionary entries sent.";
    rows_triggered = "gossip.rows.triggered",
        "Rows published early because of a significant change.";
    rows_deferred = "gossip.rows.deferred",
        "Significant changes delayed by the limit on early rows.";
    acks = "gossip.tx.acks",
        "Acknowledgement-only datagrams sent.";
    resent = "gossip.resent",
        "Packets declared lost and queued for retransmission.";
    claims_received = "gossip.claims.received",
        "Claims received, including renewals and cancellations.";
    claims_new = "gossip.claims.new",
        "Claims received that were new or updated.";
    claims_sent = "gossip.claims.sent",
        "Claims sent to peers.";
    grafts = "gossip.grafts",
        "Requests for missing rows.";
    pings = "gossip.pings",
        "Pings sent to silent neighbours.";
    probes = "gossip.probes",
        "Reachability probes sent.";
    suspicions = "gossip.suspicions",
        "Suspicions raised against silent neighbours.";
    refutations = "gossip.refutations",
        "Suspicions against this node that it refuted.";
    synchronisations = "gossip.synchronisations",
        "Full table transfers to peers.";
    clock_steps = "gossip.clock.steps",
        "Forward steps of the cluster clock.";
    stalls = "gossip.stalls",
        "Pauses of the local process, detected by late timers.";
    dropped_short = "gossip.dropped.short",
        "Datagrams shorter than a header.";
    dropped_version = "gossip.dropped.version",
        "Datagrams with an unsupported protocol version.";
    dropped_address = "gossip.dropped.address",
        "Datagrams from addresses that are not allowed.";
    dropped_key = "gossip.dropped.key",
        "Datagrams encrypted with an unknown cluster key.";
    dropped_unknown_sender = "gossip.dropped.unknown_sender",
        "Datagrams from unknown senders.";
    dropped_forged = "gossip.dropped.forged",
        "Datagrams that failed authentication.";
    dropped_replayed = "gossip.dropped.replayed",
        "Duplicate or replayed datagrams.";
    dropped_malformed = "gossip.dropped.malformed",
        "Authentic datagrams that could not be parsed.";
    dropped_cookie = "gossip.dropped.cookie",
        "Datagrams with an invalid or expired cookie or token.";
    dropped_hello_rate = "gossip.dropped.hello_rate",
        "Handshakes and probes above the rate limit.";
    dropped_links = "gossip.dropped.links",
        "Peers rejected because the link limit was reached.";
    dropped_busy = "gossip.dropped.busy",
        "Joins rejected because too many were in progress.";
    dropped_record = "gossip.dropped.record",
        "Records with an invalid signature or content.";
    dropped_refused = "gossip.dropped.refused",
        "Records rejected by the allow list or the member limit.";
    dropped_zone = "gossip.dropped.zone",
        "Records rejected by the zone limit.";
    dropped_future = "gossip.dropped.future",
        "Rows and suspicions with a future timestamp.";
    dropped_missing_base = "gossip.dropped.missing_base",
        "Delta rows whose base row was missing.";
    dropped_outdated = "gossip.dropped.outdated",
        "First rows that predate the last row of a removed member.";
    dropped_claims = "gossip.dropped.claims",
        "Claims with a future timestamp or above a limit.";
    dropped_rate = "gossip.dropped.rate",
        "Flushes delayed by the send rate limit.";
    send_no_buffers = "gossip.send.no_buffers",
        "Sends that failed for lack of kernel buffer space.";
    send_unreachable = "gossip.send.unreachable",
        "Sends that failed because there was no route.";
    send_too_big = "gossip.send.too_big",
        "Sends that exceeded the path MTU.";
}
