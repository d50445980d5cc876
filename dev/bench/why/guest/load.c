/* Uses CPU time, memory and files. The benchmark runs it under many names, as jobs, causes and bystanders.
 *
 * It repeats one step until it gets SIGTERM. Its arguments have the form KEY=VALUE, and are all optional:
 *
 *     compute   Milliseconds of CPU time in each step.
 *     pause     Milliseconds of sleep after each step.
 *     hold      MiB of memory to take at the start.
 *     grow      MiB of memory to add in each step,
 *     leave     while the machine has more than this many MiB available.
 *     read      A file from which each step reads a block.
 *     write     A file to which each step writes a block, and syncs it.
 *     block     The size of a block in KiB.
 *     span      The MiB of the file to use, after which it starts again. By default, 64.
 *     direct    With 1, it bypasses the page cache.
 *     warm      With 1, it reads the whole span before the first step.
 *     steps     The number of steps after which it exits.
 *     log       With 1, it prints its PID and its GPU, and then the time of each step.
 *     children  Further processes that do the same.
 */
#define _GNU_SOURCE
#include <err.h>
#include <fcntl.h>
#include <signal.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/mman.h>
#include <sys/prctl.h>
#include <time.h>
#include <unistd.h>

enum { KIB = 1 << 10, MIB = 1 << 20 };

static char **arguments;

static const char *text(const char *key) {
    size_t length = strlen(key);
    for (char **word = arguments; *word; word++)
        if (strncmp(*word, key, length) == 0 && (*word)[length] == '=')
            return *word + length + 1;
    return NULL;
}

static long number(const char *key, long fallback) { return text(key) ? atol(text(key)) : fallback; }

static double seconds(clockid_t clock) {
    struct timespec now;
    clock_gettime(clock, &now);
    return now.tv_sec + now.tv_nsec / 1e9;
}

static void compute(long milliseconds) {
    double end = seconds(CLOCK_PROCESS_CPUTIME_ID) + milliseconds / 1e3;
    while (seconds(CLOCK_PROCESS_CPUTIME_ID) < end)
        for (volatile int i = 0; i < 100000; i++) {}
}

static char *allocate(size_t bytes) {
    char *memory = mmap(NULL, bytes, PROT_READ | PROT_WRITE, MAP_PRIVATE | MAP_ANONYMOUS | MAP_POPULATE, -1, 0);
    if (memory == MAP_FAILED)
        err(1, "cannot allocate memory");
    return memory;
}

static long available_mebibytes(void) {
    long kibibytes;
    FILE *file = fopen("/proc/meminfo", "r");
    if (!file || fscanf(file, "MemTotal: %*d kB MemFree: %*d kB MemAvailable: %ld", &kibibytes) != 1)
        err(1, "cannot read /proc/meminfo");
    fclose(file);
    return kibibytes / KIB;
}

static struct {
    int file, writes;
    char *buffer;
    long block, span, offset;
} stream;

static void transfer_block(void) {
    ssize_t count = stream.writes ? pwrite(stream.file, stream.buffer, stream.block, stream.offset)
                                  : pread(stream.file, stream.buffer, stream.block, stream.offset);
    if (count < 0 || (stream.writes && fdatasync(stream.file) != 0))
        err(1, "cannot read or write");
    stream.offset += stream.block;
    if (stream.offset >= stream.span)
        stream.offset = 0;
}

static void open_stream(const char *path, int writes) {
    int flags = (writes ? O_WRONLY | O_CREAT : O_RDONLY) | (number("direct", 0) ? O_DIRECT : 0);
    stream.file = open(path, flags, 0644);
    if (stream.file < 0)
        err(1, "cannot open %s", path);
    stream.writes = writes;
    stream.block = number("block", 64) * KIB;
    stream.span = number("span", 64) * MIB;
    stream.buffer = allocate(stream.block);

    if (number("warm", 0))
        do
            transfer_block();
        while (stream.offset != 0);
}

static void finish(int signal) { _exit(0); }

int main(int count, char **words) {
    arguments = words + 1;
    signal(SIGTERM, finish);
    setlinebuf(stdout);

    for (long child = 0; child < number("children", 0); child++)
        if (fork() == 0) {
            prctl(PR_SET_PDEATHSIG, SIGTERM);
            break;
        }
    if (text("hold"))
        allocate(number("hold", 0) * MIB);
    if (text("read") || text("write"))
        open_stream(text("write") ?: text("read"), text("write") != NULL);
    if (text("log"))
        printf("%d %s\n", getpid(), getenv("CUDA_VISIBLE_DEVICES") ?: "");

    for (long step = 0; step != number("steps", -1); step++) {
        if (text("grow") && available_mebibytes() > number("leave", -1))
            allocate(number("grow", 0) * MIB);
        if (stream.buffer)
            transfer_block();
        compute(number("compute", 0));
        if (text("log"))
            printf("%.3f\n", seconds(CLOCK_REALTIME));
        usleep(number("pause", 0) * 1000);
    }
}
