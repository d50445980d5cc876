/* Counts system calls by number and records their duration, for one user or process or for all.
 *
 * The programs run on every system call of the host, so remove the module when you are done. This
 * file may be used under the licences of its repository or under the GPL, version 2. */
#include "peermon.h"

char licence[] SEC("license") = "Dual MIT/GPL";

MANIFEST({
    "abi": 1,
    "description": "Counts system calls and measures their duration.",
    "params": [
        {"name": "uid", "default": -1, "help": "The user to trace, or -1 for all."},
        {"name": "pid", "default": -1, "help": "The process to trace, or -1 for all."}
    ],
    "metrics": [
        {"name": "calls", "kind": "counter", "unit": "count", "label": "number",
         "help": "System calls, by their number on this architecture."},
        {"name": "duration", "kind": "histogram", "unit": "seconds", "scale": 1e-6,
         "help": "The time from entering a system call to leaving it."}
    ]
})

enum { UID, PID, PARAMS };
/* From 1 microsecond to 4 seconds. */
#define SLOTS 24

MAP(params, ARRAY, PARAMS, s64);
MAP(calls, PERCPU_HASH, 512, u64);
MAP(duration, PERCPU_ARRAY, SLOTS, u64);
/* The time at which each thread entered its current call. Threads that exit are evicted. */
MAP(entered, LRU_HASH, 16384, u64);

SEC("raw_tp/sys_enter")
int syscall_enter(u64 *args) {
    u64 ids = bpf_get_current_pid_tgid();
    s64 uid = param(&params, UID), pid = param(&params, PID);
    if ((uid >= 0 && uid != (u32)bpf_get_current_uid_gid()) || (pid >= 0 && pid != ids >> 32))
        return 0;

    u32 thread = ids;
    u64 now = bpf_ktime_get_ns();
    add(&calls, args[1], 1);
    bpf_map_update_elem(&entered, &thread, &now, 0);
    return 0;
}

SEC("tp_btf/sys_exit")
int syscall_exit(u64 *args) {
    u32 thread = bpf_get_current_pid_tgid();
    u64 *start = bpf_map_lookup_elem(&entered, &thread);
    if (start) {
        observe(&duration, SLOTS, (bpf_ktime_get_ns() - *start + 999) / 1000);
        bpf_map_delete_elem(&entered, &thread);
    }
    return 0;
}
