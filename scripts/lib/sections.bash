# shellcheck shell=bash disable=SC2154 # scripts/lib/cluster.bash sets `script`
# Runs checks under headings, also in the background, and times them. Sourced after cluster.bash, never run.

current='' note=''
begun=$(now_ms)
logs=$(mktemp -d)
# Scripts that this one starts add to the same list.
export UNCHECKED_LIST=${UNCHECKED_LIST:-$logs/unchecked}
background=() # the process ids of the checks that `in_background` has started

# Runs a check under a heading and records how long it takes. A failure anywhere within the
# check ends the script.
section() { # TITLE COMMAND...
    local since seconds
    current=$1
    shift
    since=$(now_ms)
    printf '\n=== %s\n' "$current"
    "$@"
    seconds=$((($(now_ms) - since + 500) / 1000))
    printf '%5d s  %s\n' "$seconds" "$current$note" >>"$logs/times"
    printf '=== %s: ok, %d s\n' "$current" "$seconds"
    current=''
    collect_finished
}

# Starts a section beside the following ones. Its output appears when it has finished.
# shellcheck disable=SC2030,SC2031 # the job has its own, empty list of jobs
in_background() { # COMMAND...
    set -m # gives the job a process group, so that `finish` can end all of its processes
    (
        background=()
        note=' (in the background)'
        trap name_failure EXIT
        exec &>"$logs/$BASHPID"
        "$@"
    ) </dev/null &
    set +m
    background+=($!)
}

# Runs a program at the lowest priority, so that it uses the processors while the tests wait.
in_spare_time() { nice -n 19 "$@"; }

# Waits for a background job and prints its output. Ends the script if the job has failed.
collect() { # INDEX
    local job=${background[$1]} status=0
    wait "$job" || status=$?
    unset "background[$1]"
    cat "$logs/$job"
    ((status == 0)) || exit "$status"
}

collect_finished() {
    local index
    for index in "${!background[@]}"; do
        kill -0 "${background[index]}" 2>/dev/null || collect "$index"
    done
}

collect_all() {
    local index
    ((${#background[@]} == 0)) || printf '\nWaiting for the checks in the background.\n'
    for index in "${!background[@]}"; do
        collect "$index"
    done
}

# Reports a check that cannot run here. The summary repeats the report.
not_checked() { echo "NOT CHECKED: $1" | tee -a "$UNCHECKED_LIST" >&2; }

summarise() {
    local checks='all checks'
    collect_all
    printf '\n'
    cat "$logs/times"
    if [[ -e $UNCHECKED_LIST ]]; then
        cat "$UNCHECKED_LIST"
        checks='the other checks'
    fi
    printf '%s: %s passed in %d s.\n' "$script" "$checks" $((($(now_ms) - begun) / 1000))
}

name_failure() {
    [[ -z $current ]] || echo "$script: failed: $current" >&2
}

finish() {
    local job
    name_failure
    for job in "${background[@]}"; do
        kill -- "-$job" 2>/dev/null || true
    done
    rm -rf "$logs"
}
trap finish EXIT
trap 'exit 130' INT
trap 'exit 143' TERM
