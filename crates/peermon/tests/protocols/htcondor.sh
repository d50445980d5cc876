#!/bin/bash
# Runs an HTCondor pool on loopback, with the programs in CONDOR_ROOT. Call it through a link, whose
# directory then holds the pool's files. A link named condor_status runs that command.
set -euo pipefail
pool=$(dirname "$0")/files

# Runs a command as USER with the configuration of MACHINE. Its processes end with this one.
enter() { # MACHINE USER COMMAND...
    # shellcheck disable=SC2016 # The inner shell expands these.
    CONDOR_CONFIG=/tmp/$1.conf exec unshare --mount --pid --kill-child sh -ec '
        mount -t proc proc "$CONDOR_ROOT/proc"
        mount --rbind /dev "$CONDOR_ROOT/dev"
        mount --bind "$0/etc" "$CONDOR_ROOT/etc"
        mount --bind "$0" "$CONDOR_ROOT/tmp"
        user=$1 && shift && chroot --userspec="$user:$user" "$CONDOR_ROOT" "$@"' "$pool" "${@:2}"
}

configure() { # MACHINE DAEMONS SETTINGS
    install -d -o 900 -g 900 "$pool/$1" "$pool/$1/spool" "$pool/$1/execute"
    cat >"$pool/$1.conf" <<END
RELEASE_DIR = /usr
LIBEXEC = /usr/libexec/condor
LOCAL_DIR = /tmp/$1
LOG = /tmp/$1
LOCK = /tmp/$1
RUN = /tmp/$1
SPOOL = /tmp/$1/spool
EXECUTE = /tmp/$1/execute
DAEMON_LIST = MASTER, $2
NETWORK_HOSTNAME = $1.test
NETWORK_INTERFACE = 127.0.0.1
CONDOR_HOST = 127.0.0.1
ENABLE_IPV6 = false
USE_SHARED_PORT = false
UID_DOMAIN = test
FILESYSTEM_DOMAIN = test
TRUST_UID_DOMAIN = true
SEC_USE_FAMILY_SESSION = false
$(printf 'SEC_%s_AUTHENTICATION_METHODS = CLAIMTOBE\n' DEFAULT CLIENT READ)
$(printf 'ALLOW_%s = *\n' READ WRITE DAEMON NEGOTIATOR ADMINISTRATOR)
$(printf '%s = 2\n' UPDATE_INTERVAL SCHEDD_INTERVAL NEGOTIATOR_INTERVAL NEGOTIATOR_CYCLE_DELAY)
RUNBENCHMARKS = false
BASE_CGROUP =
MOUNT_UNDER_SCRATCH =
NUM_CPUS = 4
MEMORY = 4096
$3
END
}

[ "$(basename "$0")" != condor_status ] || set -- run condor_status "$@"
case $1 in
set-up)
    install -d -m 1777 "$pool"
    mkdir "$pool/etc"
    printf '%s:x:%s:%s::/:/bin/sh\n' root 0 0 condor 900 900 ada 901 901 nobody 65534 65534 >"$pool/etc/passwd"
    echo "127.0.0.1 localhost head.test lender.test draining.test leaving.test" >"$pool/etc/hosts"
    configure head "COLLECTOR, NEGOTIATOR, SCHEDD" "ABSENT_REQUIREMENTS = true
EXPIRE_INVALIDATED_ADS = true
COLLECTOR_PERSISTENT_AD_LOG = /tmp/head/absent"
    configure lender STARTD "$(for type in 1 2; do
        printf '%s\n' "NUM_SLOTS_TYPE_$type = 1" "SLOT_TYPE_$type = 100%" "SLOT_TYPE_${type}_PARTITIONABLE = true"
    done)
SLOT_TYPE_2_BACKFILL = true"
    configure draining STARTD ""
    configure leaving STARTD ""
    ;;
start) enter "$2" 0 /usr/sbin/condor_master -f ;;
run) enter head 0 "${@:2}" ;;
submit) # MACHINE CPUS
    printf '%s\n' executable=/bin/sleep arguments=3600 initialdir=/tmp request_disk=1M request_memory=128 \
        "request_cpus=$3" "requirements=Machine == \"$2.test\"" queue >"$pool/job"
    enter head 901 condor_submit /tmp/job
    ;;
esac
