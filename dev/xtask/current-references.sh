#!/usr/bin/env bash
# Runs a command with the current Prometheus and Alertmanager instead of the system's.
#
#   dev/xtask/current-references.sh [COMMAND...]
#
# It unpacks them from Debian unstable into target/references, and does not change the system. Delete
# that directory to get newer versions. PROMETHEUS, PROMTOOL, ALERTMANAGER and AMTOOL name other binaries.
set -euo pipefail

references=$(realpath -m "${CARGO_TARGET_DIR:-$(dirname "$0")/../../target}/references")

unpack() {
    "$(dirname "$0")/unpack-debian.sh" "$references" sid download prometheus promtool prometheus-alertmanager

    # Debian's Alertmanager reads its templates from a fixed path, where the system has older ones.
    cat >"$references/alertmanager" <<'END'
#!/bin/sh
[ "$(id -u)" = 0 ] || user=--map-root-user
exec unshare $user --mount sh -c '
    mount --bind "$0/usr/share/prometheus" /usr/share/prometheus &&
        exec "$0/usr/bin/prometheus-alertmanager" "$@"' "$(dirname "$0")" "$@"
END
    chmod +x "$references/alertmanager"
}

export PROMETHEUS=${PROMETHEUS:-$references/usr/bin/prometheus}
export PROMTOOL=${PROMTOOL:-$references/usr/bin/promtool}
export ALERTMANAGER=${ALERTMANAGER:-$references/alertmanager}
export AMTOOL=${AMTOOL:-$references/usr/bin/amtool}
for program in "$PROMETHEUS" "$PROMTOOL" "$ALERTMANAGER" "$AMTOOL"; do
    if [[ $program == "$references"/* && ! -d $references ]]; then
        unpack
    fi
    "$program" --version 2>&1 | sed -n 1p
done
exec "$@"
