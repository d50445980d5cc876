/* Reads peermon's cluster table from shared memory. See docs/guides/clients.md.
 *
 * Needs Linux, GCC or Clang, and C99 or C++11. With a strict -std=c99, also pass
 * -D_POSIX_C_SOURCE=200809L. There is nothing to link.
 *
 * Reads make no system call, never wait for the daemon, and are safe from any number of threads.
 * Functions return a negative errno value on failure. Any read can return:
 *
 *   -ESTALE     The daemon has stopped or restarted. Close the table and open it again.
 *   -ETIMEDOUT  The daemon has not updated the table for 5 s.
 *   -EAGAIN     The table changed during every attempt to read it.
 *
 * SPDX-License-Identifier: MIT OR Apache-2.0
 */
#ifndef PEERMON_H
#define PEERMON_H

#include <errno.h>
#include <fcntl.h>
#include <stdint.h>
#include <string.h>
#include <sys/mman.h>
#include <time.h>
#include <unistd.h>

/* The table of the system daemon. For other daemons, append ".table" to the socket's path. */
#define PEERMON_SYSTEM_TABLE "/run/peermon/peermon.sock.table"
#define PEERMON_NODES_MAX 16384

enum peermon_state { PEERMON_ALIVE, PEERMON_SUSPECT, PEERMON_DOWN, PEERMON_LEFT, PEERMON_STALE, PEERMON_OFF };

/* One node. Unknown values are NaN. A node that is not alive keeps its last values. */
struct peermon_node {
    char name[64];           /* NUL-terminated UTF-8 */
    uint8_t id[32];
    uint64_t state;          /* enum peermon_state */
    double age;              /* of the vitals, in seconds */
    double cpu_threads;
    double mem_total;        /* bytes */

    /* The vitals, which docs/reference/collectors.md describes. */
    double cpu_busy;         /* 0 to 1 */
    double mem_available;    /* bytes */
    double disk_busy;        /* 0 to 1 */
    double net_rx_rate;      /* bytes per second */
    double net_tx_rate;      /* bytes per second */
    double load_1;
    double cpu_iowait;       /* 0 to 1 */
    double cpu_system_max3m; /* 0 to 1 */
    double swap_used;        /* bytes */
    double pressure_cpu;     /* 0 to 1 */
    double pressure_memory;  /* 0 to 1 */
    double pressure_io;      /* 0 to 1 */
    double procs_running;
    double cpu_steal;        /* 0 to 1 */
    double users_logged_in;
    double gpu_busy;         /* 0 to 1 */
    double gpu_mem_used;     /* 0 to 1 */
    double temperature_max;  /* degrees Celsius */
    double health;           /* 0 to 1 */
    double fs_used_max;      /* 0 to 1 */
};

/* Version 1 of the file format. Names that end in an underscore are private. */
struct peermon_copy_ {
    uint64_t time; /* CLOCK_MONOTONIC_COARSE, in nanoseconds */
    uint64_t count;
    struct peermon_node nodes[PEERMON_NODES_MAX]; /* sorted by name, then state */
};

struct peermon_file_ {
    char magic[8];
    uint64_t version;
    uint64_t sequence; /* incremented after each update; the lowest bit selects the copy */
    uint64_t closed;
    uint64_t reserved[4];
    struct peermon_copy_ copies[2];
};

struct peermon_table {
    struct peermon_file_ *file_;
};

/* Unmaps a table. Does nothing if it is already closed or peermon_open failed. */
static inline void peermon_close(struct peermon_table *table) {
    if (table->file_)
        munmap(table->file_, sizeof *table->file_);
    table->file_ = NULL;
}

/* Maps the table at path. Returns 0, -EPROTO for another format, or an error of open or mmap. */
static inline int peermon_open(struct peermon_table *table, const char *path) {
    table->file_ = NULL;
    int fd = open(path, O_RDONLY | O_CLOEXEC);
    if (fd < 0)
        return -errno;
    if (lseek(fd, 0, SEEK_END) != (off_t)sizeof *table->file_) {
        close(fd);
        return -EPROTO;
    }

    void *mapping = mmap(NULL, sizeof *table->file_, PROT_READ, MAP_SHARED, fd, 0);
    int error = errno;
    close(fd);
    if (mapping == MAP_FAILED)
        return -error;

    table->file_ = (struct peermon_file_ *)mapping;
    if (memcmp(table->file_->magic, "peermon", 8) != 0 || table->file_->version != 1) {
        peermon_close(table);
        return -EPROTO;
    }
    return 0;
}

/* Returns the index of the first node whose name does not sort before name. */
static inline size_t peermon_search_(const struct peermon_node *nodes, size_t count,
                                     const char *name) {
    size_t low = 0, high = count;
    while (low < high) {
        size_t middle = (low + high) / 2;
        if (strncmp(nodes[middle].name, name, sizeof nodes->name) < 0)
            low = middle + 1;
        else
            high = middle;
    }
    return low;
}

/* Copies up to capacity nodes, starting at name, and returns the number of nodes from there on. */
static inline int peermon_read_(const struct peermon_file_ *file, const char *name,
                                struct peermon_node *nodes, size_t capacity) {
    const int attempts_max = 1000;
    const double silence_seconds_max = 5;
    if (!file || __atomic_load_n(&file->closed, __ATOMIC_RELAXED))
        return -ESTALE;

    for (int attempt = 0; attempt < attempts_max; attempt++) {
        uint64_t sequence = __atomic_load_n(&file->sequence, __ATOMIC_ACQUIRE);
        const struct peermon_copy_ *copy = &file->copies[sequence & 1];
        uint64_t stored = __atomic_load_n(&copy->count, __ATOMIC_RELAXED);
        size_t count = stored < PEERMON_NODES_MAX ? (size_t)stored : PEERMON_NODES_MAX;

        struct timespec now;
        clock_gettime(CLOCK_MONOTONIC_COARSE, &now);
        uint64_t nanoseconds = (uint64_t)now.tv_sec * 1000000000 + (uint64_t)now.tv_nsec;
        double silence = (double)(int64_t)(nanoseconds - copy->time) * 1e-9;

        size_t first = peermon_search_(copy->nodes, count, name);
        for (size_t i = 0; i < capacity && first + i < count; i++) {
            nodes[i] = copy->nodes[first + i];
            nodes[i].age += silence;
        }

        __atomic_thread_fence(__ATOMIC_ACQUIRE);
        if (__atomic_load_n(&file->sequence, __ATOMIC_RELAXED) != sequence)
            continue;
        /* A time in the future is from before a reboot. */
        if (silence > silence_seconds_max || silence < -silence_seconds_max)
            return -ETIMEDOUT;
        return (int)(count - first);
    }
    return -EAGAIN;
}

/* Copies up to capacity nodes of one update, sorted by name. Returns the number of nodes in the
 * table, which can exceed capacity. */
static inline int peermon_nodes(const struct peermon_table *table, struct peermon_node *nodes,
                                size_t capacity) {
    return peermon_read_(table->file_, "", nodes, capacity);
}

/* Copies the node with this name, preferring one that is alive. Returns 0 or -ENOENT. */
static inline int peermon_find(const struct peermon_table *table, const char *name,
                               struct peermon_node *node) {
    int count = peermon_read_(table->file_, name, node, 1);
    if (count < 0)
        return count;
    return count > 0 && strncmp(node->name, name, sizeof node->name) == 0 ? 0 : -ENOENT;
}

#endif
