/* Minimal kernel and BPF declarations, so that neither vmlinux.h nor libbpf is needed.
 *
 * Structures list only the members that are read. The loader relocates them for the running
 * kernel (CO-RE). Helper numbers are the stable ones from uapi/linux/bpf.h. */
#pragma once

typedef unsigned char u8;
typedef unsigned short u16;
typedef unsigned int u32;
typedef unsigned long long u64;

#define SEC(name) __attribute__((section(name), used))
#define INLINE static inline __attribute__((always_inline))

/* BTF map definitions encode the number N as a pointer to an array of N elements. */
#define NUMBER(name, value) int(*name)[value]
#define TYPE(name, type) type *name

enum { BPF_MAP_TYPE_HASH = 1, BPF_MAP_TYPE_ARRAY = 2, BPF_MAP_TYPE_PERCPU_ARRAY = 6 };

static void *(*const bpf_map_lookup_elem)(void *map, const void *key) = (void *)1;
static long (*const bpf_map_update_elem)(void *map, const void *key, const void *value,
                                         u64 flags) = (void *)2;
static long (*const bpf_map_delete_elem)(void *map, const void *key) = (void *)3;
static u64 (*const bpf_ktime_get_ns)(void) = (void *)5;

#define CO_RE __attribute__((preserve_access_index))

/* Resolved at load time, so the verifier skips code that uses a missing member. */
#define FIELD_EXISTS(member) __builtin_preserve_field_info(member, 2)

struct task_struct {
    int pid;
    unsigned int __state;
} CO_RE;

struct request {
    unsigned int __data_len;
} CO_RE;

struct in6_addr {
    union {
        u32 u6_addr32[4];
    } in6_u;
} CO_RE;

struct sock_common {
    u32 skc_daddr;
    u32 skc_rcv_saddr;
    u16 skc_family;
    struct in6_addr skc_v6_daddr;
    struct in6_addr skc_v6_rcv_saddr;
} CO_RE;

struct sock {
    struct sock_common __sk_common;
} CO_RE;

struct tcp_sock {
    u32 srtt_us;
} CO_RE;

static struct tcp_sock *(*const bpf_skc_to_tcp_sock)(void *sk) = (void *)137;

enum { AF_INET6 = 10, TASK_RUNNING = 0 };
