# Defines run_guide, which runs the commands of a Markdown guide in the current Bash shell.
#
# A command is a line that starts with "$ ". These comments, each on a line of its own, add to that:
#
#   <!-- until: REGEX -->   Repeat the next command until it succeeds and its output matches.
#   <!-- file: PATH -->     Append the next code block to this file.
#   <!-- test: COMMAND -->  Run a command that the reader does not see.
#
# With `set -e`, the first command that fails ends the shell, and $guide_command names it.

: "${WAIT_SECONDS:=60}" # generous enough for a debug build on a loaded machine

repeat_until() { # REGEX COMMAND
    local deadline=$((SECONDS + WAIT_SECONDS)) output
    until output=$(eval "$2" 2>&1) && [[ $output =~ $1 ]]; do
        if [ "$SECONDS" -ge "$deadline" ]; then
            printf '%s\nerror: no success with output that matches: %s\n' "$output" "$1" >&2
            return 1
        fi
        sleep "${PAUSE_SECONDS:-0.3}"
    done
    printf '%s\n' "$output"
}

run_guide() { # FILE
    local lines line pattern= destination= is_copying=false count=0
    # Join continued lines.
    mapfile -t lines < <(sed -e ':a' -e '/\\$/{N;s/\\\n *//;ba}' "$1")
    for line in "${lines[@]}"; do
        if $is_copying && [ "$line" = '```' ]; then
            is_copying=false
            destination=
        elif $is_copying; then
            printf '%s\n' "$line" >>"$destination"
        elif [[ -n $destination && $line == '```'* ]]; then
            is_copying=true
        elif [[ $line =~ ^'<!-- file: '(.*)' -->'$ ]]; then
            destination=${BASH_REMATCH[1]}
        elif [[ $line =~ ^'<!-- until: '(.*)' -->'$ ]]; then
            pattern=${BASH_REMATCH[1]}
        elif [[ $line =~ ^'$ '(.*)$ || $line =~ ^'<!-- test: '(.*)' -->'$ ]]; then
            guide_command=${BASH_REMATCH[1]}
            echo "\$ $guide_command"
            if [ -n "$pattern" ]; then repeat_until "$pattern" "$guide_command"; else eval "$guide_command"; fi
            pattern=
            count=$((count + 1))
        fi
    done
    [ "$count" -gt 0 ]
    echo "All $count commands succeeded."
}
