/* Prints the cluster table from shared memory.
 *
 *   cc -I clients/c examples/table.c -o table && ./table [SOCKET.table]
 */
#include "peermon.h"
#include <stdio.h>

static struct peermon_node nodes[PEERMON_NODES_MAX];

int main(int argc, char **argv) {
    const char *path = argc > 1 ? argv[1] : PEERMON_SYSTEM_TABLE;
    struct peermon_table table;
    int error = peermon_open(&table, path);
    int count = error ? error : peermon_nodes(&table, nodes, PEERMON_NODES_MAX);
    peermon_close(&table);
    if (count < 0) {
        fprintf(stderr, "cannot read %s: %s; is the daemon running?\n", path, strerror(-count));
        return 1;
    }

    const double gibibyte = 1 << 30;
    for (int i = 0; i < count; i++) {
        const struct peermon_node *node = &nodes[i];
        if (node->state == PEERMON_ALIVE)
            printf("%s: load %.1f, %.0f of %.0f GiB available, %.1f s ago\n", node->name,
                   node->load_1, node->mem_available / gibibyte, node->mem_total / gibibyte,
                   node->age);
        else
            printf("%s: not alive\n", node->name);
    }
    return 0;
}
