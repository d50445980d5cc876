/* eBPF programs for run queue latency, block I/O latency, TCP RTT and TCP retransmits.
 *
 * Histograms are per CPU, so only the two hash maps need locking. Counts are never reset: the
 * reader takes differences. The maximum restarts whenever the reader increments `epoch`.
 *
 * This file may be used under the licences of its repository or under the GPL, version 2. The
 * kernel allows only GPL-compatible programs to read its structures. */
#include "kernel.h"

char licence[] SEC("license") = "Dual MIT/GPL";

/* Slot k counts [2^k, 2^(k+1)) ns. Slot 0 includes 0, and the last (18 minutes) is unbounded. */
#define SLOTS 41
/* Maximum runnable tasks tracked. Further tasks are counted as dropped. */
#define WAITING_MAX 16384
/* Maximum in-flight block requests tracked. */
#define REQUESTS_MAX 8192

enum { RUNQ, BLOCK, RTT_REMOTE, RTT_LOCAL, HISTOGRAMS };
enum { RETRANSMITS, RUNQ_DROPS, BLOCK_DROPS, COUNTERS };

struct histogram {
    u64 slots[SLOTS];
    u64 sum;
    u64 epoch, max;                   /* The epoch of the latest event. */
    u64 previous_epoch, previous_max; /* The last earlier epoch that had an event. */
};

struct {
    NUMBER(type, BPF_MAP_TYPE_PERCPU_ARRAY);
    NUMBER(max_entries, HISTOGRAMS);
    TYPE(key, u32);
    TYPE(value, struct histogram);
} histograms SEC(".maps");

struct {
    NUMBER(type, BPF_MAP_TYPE_PERCPU_ARRAY);
    NUMBER(max_entries, COUNTERS);
    TYPE(key, u32);
    TYPE(value, u64);
} counters SEC(".maps");

struct {
    NUMBER(type, BPF_MAP_TYPE_ARRAY);
    NUMBER(max_entries, 1);
    TYPE(key, u32);
    TYPE(value, u64);
} epoch SEC(".maps");

struct {
    NUMBER(type, BPF_MAP_TYPE_HASH);
    NUMBER(max_entries, WAITING_MAX);
    TYPE(key, u32); /* Thread id. */
    TYPE(value, u64);
} waiting SEC(".maps");

struct {
    NUMBER(type, BPF_MAP_TYPE_HASH);
    NUMBER(max_entries, REQUESTS_MAX);
    TYPE(key, u64); /* Request address. Requests are pooled, so stale entries get reused. */
    TYPE(value, u64);
} requests SEC(".maps");

INLINE u32 log2_of(u64 v) {
    u32 r = 0, s;
    s = (v > 0xffffffffULL) << 5, v >>= s, r |= s;
    s = (v > 0xffff) << 4, v >>= s, r |= s;
    s = (v > 0xff) << 3, v >>= s, r |= s;
    s = (v > 0xf) << 2, v >>= s, r |= s;
    s = (v > 0x3) << 1, v >>= s, r |= s;
    return r | (v >> 1);
}

INLINE void count(u32 index) {
    u64 *counter = bpf_map_lookup_elem(&counters, &index);
    if (counter)
        *counter += 1;
}

INLINE void add(u32 index, u64 ns) {
    u32 zero = 0, slot = log2_of(ns);
    struct histogram *h = bpf_map_lookup_elem(&histograms, &index);
    u64 *now = bpf_map_lookup_elem(&epoch, &zero);
    if (!h || !now)
        return;
    if (slot >= SLOTS)
        slot = SLOTS - 1;
    h->slots[slot] += 1;
    h->sum += ns;
    if (h->epoch != *now) {
        h->previous_epoch = h->epoch;
        h->previous_max = h->max;
        h->epoch = *now;
        h->max = ns;
    } else if (ns > h->max) {
        h->max = ns;
    }
}

INLINE void queued(struct task_struct *task, u64 now) {
    u32 thread = task->pid;
    /* Thread 0 is the idle task. */
    if (thread && bpf_map_update_elem(&waiting, &thread, &now, 0))
        count(RUNQ_DROPS);
}

SEC("tp_btf/sched_wakeup")
int wakeup(u64 *args) {
    queued((void *)args[0], bpf_ktime_get_ns());
    return 0;
}

SEC("tp_btf/sched_wakeup_new")
int wakeup_new(u64 *args) {
    queued((void *)args[0], bpf_ktime_get_ns());
    return 0;
}

SEC("tp_btf/sched_switch")
int switch_to(u64 *args) {
    u64 now = bpf_ktime_get_ns();
    struct task_struct *prev = (void *)args[1], *next = (void *)args[2];
    /* A preempted task stays on the run queue, whatever its state. */
    if (args[0] || prev->__state == TASK_RUNNING)
        queued(prev, now);
    u32 thread = next->pid;
    u64 *since = thread ? bpf_map_lookup_elem(&waiting, &thread) : 0;
    if (since) {
        if (now > *since)
            add(RUNQ, now - *since);
        bpf_map_delete_elem(&waiting, &thread);
    }
    return 0;
}

SEC("tp_btf/block_rq_issue")
int issue(u64 *args) {
    u64 request = args[0], now = bpf_ktime_get_ns();
    if (bpf_map_update_elem(&requests, &request, &now, 0))
        count(BLOCK_DROPS);
    return 0;
}

SEC("tp_btf/block_rq_complete")
int complete(u64 *args) {
    struct request *rq = (void *)args[0];
    u64 request = args[0], now = bpf_ktime_get_ns();
    u32 bytes = args[2];
    if (bytes < rq->__data_len)
        return 0; /* Partial completion. */
    u64 *since = bpf_map_lookup_elem(&requests, &request);
    if (since) {
        if (now > *since)
            add(BLOCK, now - *since);
        bpf_map_delete_elem(&requests, &request);
    }
    return 0;
}

/* Returns whether both ends have the same address or the peer is in 127/8. */
INLINE int is_local(struct sock_common *c) {
    /* These members are missing if the kernel was built without IPv6. */
    if (c->skc_family == AF_INET6 && FIELD_EXISTS(c->skc_v6_daddr)) {
        u32 *local = c->skc_v6_rcv_saddr.in6_u.u6_addr32;
        u32 *remote = c->skc_v6_daddr.in6_u.u6_addr32;
        return local[0] == remote[0] && local[1] == remote[1] && local[2] == remote[2] &&
               local[3] == remote[3];
    }
    /* In network byte order, the first octet has the lowest address. */
    return c->skc_daddr == c->skc_rcv_saddr || *(u8 *)&c->skc_daddr == 127;
}

SEC("tp_btf/tcp_probe")
int segment(u64 *args) {
    struct sock *sk = (void *)args[0];
    struct tcp_sock *tcp = bpf_skc_to_tcp_sock(sk);
    if (!tcp)
        return 0;
    u64 srtt = tcp->srtt_us; /* In units of 1/8 microsecond, or 125 ns. */
    if (srtt)
        add(is_local(&sk->__sk_common) ? RTT_LOCAL : RTT_REMOTE, srtt * 125);
    return 0;
}

SEC("tp_btf/tcp_retransmit_skb")
int retransmit(u64 *args) {
    count(RETRANSMITS);
    return 0;
}
