/* Checks that no read mixes two updates. Each update has its number in all numeric fields. */
#include "peermon.h"
#include <assert.h>

int main(int argc, char **argv) {
    struct peermon_table table;
    struct peermon_node node, nodes[50];
    assert(argc == 2 && peermon_open(&table, argv[1]) == 0);
    assert(peermon_find(&table, "n", &node) == -ENOENT);
    assert(peermon_nodes(&table, NULL, 0) == 50);

    do {
        assert(peermon_nodes(&table, nodes, 50) == 50);
        for (int i = 0; i < 50; i++)
            assert(nodes[i].fs_used_max == nodes[0].mem_total);

        assert(peermon_find(&table, "n27", &node) == 0);
        assert(strcmp(node.name, "n27") == 0 && node.cpu_threads == node.fs_used_max);
    } while (node.mem_total < 5000);

    peermon_close(&table);
    return 0;
}
