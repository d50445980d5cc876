#!/usr/bin/env bash
# Runs the workspace's tests for the given cargo targets, then lists the tests that were skipped.
set -uo pipefail

TEST_SKIP_LOG=$(mktemp)
export TEST_SKIP_LOG
trap 'rm -f "$TEST_SKIP_LOG"' EXIT

# Most tests spend their time waiting for daemons, so more of them run than there are CPUs.
export NEXTEST_TEST_THREADS=${NEXTEST_TEST_THREADS:-$(($(nproc) + 2))}
"$(dirname "$0")/cargo-tool.sh" nextest run --workspace --locked --no-fail-fast "$@"
status=$?

if [ -s "$TEST_SKIP_LOG" ]; then
    printf '\nSkipped on this machine:\n'
    sort -u "$TEST_SKIP_LOG" | sed 's/^/  /'
fi
exit "$status"
