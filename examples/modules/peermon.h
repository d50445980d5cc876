/* The peermon module ABI, version 1, for C. See docs/guides/modules.md. */
#pragma once

#ifdef __wasm__

/* Input series are numbered from 0 to SERIES_MAX - 1. */
#define SERIES_MAX 1024
/* For an output that concerns the whole node. */
#define NO_SERIES (-1)

#define IMPORT(name) __attribute__((import_module("peermon"), import_name(#name))) name
#define EXPORT(name) __attribute__((export_name(#name))) name

/* Declares the manifest. The argument is JSON. */
#define MANIFEST(...) \
    const char *EXPORT(manifest)(void) { return #__VA_ARGS__; }

double IMPORT(param)(int index);
void IMPORT(emit)(int metric, int series, double value);
void IMPORT(event)(int series, const char *message, int length, double value);

/* Emits an event whose message is a string literal. */
#define EVENT(series, message, value) event(series, message, sizeof(message) - 1, value)

#else /* eBPF. With libbpf's headers, only MANIFEST is needed. */

typedef unsigned int u32;
typedef unsigned long long u64;
typedef long long s64;

#define SEC(name) __attribute__((section(name), used))

/* Declares the manifest. The argument is JSON. */
#define MANIFEST(...) char manifest[] SEC("peermon") = #__VA_ARGS__;

enum { HASH = 1, ARRAY = 2, PERCPU_HASH = 5, PERCPU_ARRAY = 6, LRU_HASH = 9 };

/* Declares a map with u32 keys. BTF encodes the number N as a pointer to an array of N elements. */
#define MAP(name, map_type, entries, value_type) \
    struct {                                     \
        int (*type)[map_type];                   \
        int (*max_entries)[entries];             \
        u32 *key;                                \
        value_type *value;                       \
    } name SEC(".maps")

/* The helper numbers are the stable ones from uapi/linux/bpf.h. */
static void *(*const bpf_map_lookup_elem)(void *map, const void *key) = (void *)1;
static long (*const bpf_map_update_elem)(void *map, const void *key, const void *value,
                                         u64 flags) = (void *)2;
static long (*const bpf_map_delete_elem)(void *map, const void *key) = (void *)3;
static u64 (*const bpf_ktime_get_ns)(void) = (void *)5;
static u64 (*const bpf_get_current_pid_tgid)(void) = (void *)14;
static u64 (*const bpf_get_current_uid_gid)(void) = (void *)15;

/* Returns an element of an array of parameters. */
static inline __attribute__((always_inline)) s64 param(void *params, u32 index) {
    s64 *value = bpf_map_lookup_elem(params, &index);
    return value ? *value : 0;
}

/* Adds to an entry of a map, creating it if necessary. */
static inline __attribute__((always_inline)) void add(void *map, u32 key, u64 amount) {
    const u64 zero = 0, only_if_absent = 1;
    u64 *value = bpf_map_lookup_elem(map, &key);
    if (!value) {
        bpf_map_update_elem(map, &key, &zero, only_if_absent);
        value = bpf_map_lookup_elem(map, &key);
    }
    if (value)
        __sync_fetch_and_add(value, amount);
}

/* Counts a value in a histogram: in the first slot k with value <= 2^k, or else in the last. */
static inline __attribute__((always_inline)) void observe(void *map, u32 slots, u64 value) {
    u32 slot = 0;
    while (slot < slots - 1 && value > 1ULL << slot)
        slot++;
    add(map, slot, 1);
}

#endif
