# The part of a job of `peermon run` that runs on its node, as its user. remote.rs sends it with
# each ssh command, so the node needs only a POSIX shell, grep and awk.
#
# A job is every process that has its ID in PEERMON_JOB_ID, with their descendants and the sessions
# that they lead. Three shells supervise it: the leader of its session, and that shell's children
# `watch_client` and `run_command`. They end only the processes with their own PEERMON_JOB_PART,
# because several nodes, such as containers on one host, can see the same processes.

# Seconds between SIGTERM and SIGKILL, in which a program can save its state.
grace=10

# Seconds for which the exit status of a detached job stays readable, in case the daemon is restarting.
linger=120

# Usage: start ID MARKER NODE DIRECTORY OUTPUT VARIABLES SHELL COMMAND. A job with an OUTPUT is detached.
# VARIABLES is empty, a file that `keep_variables` has written, or - for the first line of the input.
start() {
    id=$1 marker=$2 node=$3 directory=$4 output=$5 restore=
    [ -z "$6" ] || read_variables "$6" "${7:-$SHELL}"
    set -- "$7" "$restore$8"
    # The first heartbeat tells the client that ssh has logged in.
    [ -t 2 ] || printf '\036peermon\036' >&2
    if ! cd -- "$directory" 2>/dev/null; then
        printf 'peermon: cannot enter %s on %s; starting in %s\n' "$directory" "$node" "$PWD" >&2
    fi
    set -- env PEERMON_JOB_ID="$id" PEERMON_JOB_PART="$$-$id" \
        /bin/sh -c "$marker"'eval "$(printf %b "$PEERMON_SCRIPT")"' \
        peermon supervise "$id" "${output:+detached}" "$@"
    [ -n "$output" ] || exec "$@"

    case $output in /*) ;; *) output=$PWD/$output ;; esac
    if ! (: >"$output") 2>/dev/null; then
        printf 'peermon: cannot write %s on %s; choose another --output\n' "$output" "$node" >&2
        exit 1
    fi
    if ! command -v setsid >/dev/null; then
        echo "peermon: --detach needs setsid on $node; install util-linux" >&2
        exit 1
    fi
    # The subshell is the job's keeper. The daemon reads the exit status from its arguments, and does
    # not trust the marker of an orphan.
    (
        trap : HUP
        setsid "$@"
        status=$?
        echo "peermon: job $id exited with status $status"
        cd /
        exec env -i PATH="$PATH" /bin/sh -c "true peermon-exit $id $status; trap '' HUP; sleep $linger; :" >/dev/null 2>&1
    ) </dev/null >>"$output" 2>&1 &
    echo "peermon-keeper $!"
    printf 'peermon: the output is in %s on %s\n' "$output" "$node" >&2
}

# Usage: read_variables SOURCE SHELL. Exports copies of the job's variables, and sets $restore to the
# commands by which SHELL puts them in place. So its start-up files cannot change them, and this
# script keeps the node's PATH.
read_variables() {
    variables= number=0
    if [ "$1" = - ]; then
        IFS= read -r variables
    elif IFS= read -r variables <"$1"; then
        rm -f -- "$1"
    fi
    case $variables in names=*) ;; *)
        echo "peermon: the job's variables did not reach $node; check that ssh passes on its input" >&2
        exit 125
    esac
    eval "$(printf %b "$variables")"
    for name in $names; do
        number=$((number + 1))
        copy=PEERMON_E$number
        case $2 in
            *csh) restore="${restore}setenv $name \$$copy:q; unsetenv $copy; " ;;
            *fish)
                # Without a UTF-8 locale, fish changes the bytes of its environment that are not ASCII.
                eval "value=\$$copy"
                value=$(printf %s "$value" | od -An -v -to1 | awk '{ for (i = 1; i <= NF; i++) printf "\\0%s", $i }')
                export "$copy=$value"
                restore="${restore}set -gx $name (printf %b \$$copy | string collect -N); set -e $copy; "
                ;;
            *) restore="${restore}export $name=\"\$$copy\"; unset $copy; " ;;
        esac
    done
}

# Saves the input in a private file, for a job whose own input is a terminal.
keep_variables() {
    file=$(mktemp "${TMPDIR:-/tmp}/peermon-XXXXXXXXXX") && cat >"$file" && echo "peermon-variables $file"
}

# Usage: supervise ID DETACHED SHELL COMMAND. An empty SHELL is the user's.
supervise() {
    id=$1 detached=$2 interpreter=${3:-${SHELL:-/bin/sh}} line=$4 found=
    variable=PEERMON_JOB_PART=$PEERMON_JOB_PART
    unset PEERMON_SCRIPT
    trap : HUP INT QUIT TERM USR1
    exec 3<&0 4>&2
    # A pipeline, because a shell makes commands in the background ignore SIGINT.
    watch_client 2>/dev/null | run_command
    status=$?

    trap '' HUP INT PIPE USR1
    self=$$
    if ! wait_for_end 1; then
        echo "peermon: ending the processes that job $id left behind" >&2
        end_job
    fi
    # ssh exits with the same status after its own errors.
    [ "$status$detached" != 255 ] || echo "peermon: job $id exited with status 255" >&2
    exit $status
}

run_command() {
    cancelled=
    trap : HUP INT QUIT TERM
    trap 'cancelled=143' USR1
    read -r watcher
    "$interpreter" -c "$line" <&3 3<&- 4>&-
    status=$?
    kill -USR2 "$watcher" 2>/dev/null
    exit "${cancelled:-$status}"
}

# Ends the job if the client goes away, on SIGUSR1, or on two SIGINTs within a second.
watch_client() {
    read -r self _ </proc/self/stat
    event= timer= interrupts=0
    trap 'event=${event:-exit}; kill -KILL $timer' USR2
    trap 'event=cancel; kill -KILL $timer' USR1
    trap 'interrupts=$((interrupts + 1)); [ $interrupts -lt 2 ] || event=interrupt' INT
    trap : HUP QUIT TERM
    trap '' PIPE
    [ -t 4 ] && terminal=yes || terminal=
    echo "$self"

    while [ -z "$event" ]; do
        sleep 1 4>&- &
        timer=$!
        if [ -z "$event" ] && wait $timer; then
            timer= interrupts=0
            is_connected || event=${event:-hangup}
        else
            kill -KILL $timer
            wait $timer
            timer=
        fi
    done

    [ "$event" != exit ] || return 0
    trap '' HUP INT TERM USR1 USR2
    [ "$event" != cancel ] || echo "peermon: job $id was cancelled" >&4
    end_job
}

# Without a terminal, sshd sends no signal when the client goes away, but writing fails. The client
# removes this heartbeat from standard error.
is_connected() {
    if [ -n "$detached" ]; then
        return 0
    elif [ -n "$terminal" ]; then
        [ -t 4 ]
    else
        printf '\036peermon\036' >&4
    fi
}

# Usage: cancel ID... Prints each ID with the status of `cancel_one`.
cancel() {
    for id; do
        { (cancel_one "$id"); echo "$id $?"; } &
    done
    wait
}

# Exits with 3 if this user has no process in the job, and 4 if some remain.
cancel_one() {
    id=$1 variable=PEERMON_JOB_ID=$1 self=$$ found=
    found=$(list_processes)
    [ -n "$found" ] || exit 3
    supervised=
    for pid in $found; do
        if grep -qs "^true peermon-job $id" "/proc/$pid/cmdline" && kill -USR1 "$pid" 2>/dev/null; then
            supervised=yes
        fi
    done
    [ -n "$supervised" ] && wait_for_end $((grace + 2)) || end_job || exit 4
}

end_job() {
    found=$(list_processes)
    # An interactive shell ignores SIGTERM.
    stubborn=$(list_processes ignoring)
    kill -TERM $found 2>/dev/null
    kill -HUP $stubborn 2>/dev/null
    kill -CONT $found 2>/dev/null
    wait_for_end $grace || wait_for_end 5 KILL
}

# Usage: wait_for_end SECONDS [SIGNAL]. Sends SIGNAL to the job until it has no processes.
wait_for_end() {
    IFS=. read -r began _ </proc/uptime
    while found=$(list_processes) && [ -n "$found" ]; do
        IFS=. read -r now _ </proc/uptime
        [ $((now - began)) -le "$1" ] || return 1
        [ -z "$2" ] || kill "-$2" $found 2>/dev/null
        sleep 0.2
    done
}

# Prints the job's processes, without this script's own, or only those that are "ignoring" SIGTERM.
# What was $found before still counts, although its parent may have exited since.
#
# IDs are taken from the file names, because a process can put any text into its own stat file.
list_processes() {
    {
        grep -ls "$variable" /proc/[0-9]*/environ
        LC_ALL=C grep -as '' /proc/[0-9]*/stat /dev/null
    } | LC_ALL=C awk -v top=$$ -v self="$self" -v only="$1" -v found="$found" '
        BEGIN { split(found, known, " "); for (i in known) member[known[i]]; own[self] }
        { split($0, path, "/"); pid = path[3] }
        path[4] == "environ" { member[pid]; next }
        {
            sub(/.*\) /, "")
            state[pid] = $1; parent[pid] = $2; session[pid] = $4; ignores[pid] = int($31 / 16384) % 2
        }
        END {
            do {
                added = 0
                for (pid in parent) {
                    if (!(pid in own) && (parent[pid] in own)) { own[pid]; added++ }
                    if (pid in member) continue
                    if ((parent[pid] in member) || (session[pid] in member)) { member[pid]; added++ }
                }
            } while (added)
            for (pid in parent) {
                if (!(pid in member) || (pid in own) || pid == top || parent[pid] == top) continue
                if (state[pid] != "Z" && (only == "" || ignores[pid])) printf "%s ", pid
            }
        }'
}

"$@"
