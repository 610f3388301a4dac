# shellcheck shell=bash disable=SC2154,SC2034 # scripts/demo sets and reads the other variables
# The part of scripts/demo in which a standby takes over a claim. Sourced by scripts/demo, never run.

start_planner() { # AGENT NODE
    # shellcheck disable=SC2016 # the program's shell expands it
    start_program "$1" "$bin" claim planner --agent "$1" --ttl 30s --server "$(client_of "$2")" \
        --run 'echo "$TIDINGS_FENCE"; exec sleep 600'
}
is_planning() { [[ -s $dir/agents/$1.heard ]]; } # AGENT
has_standby() { claims=$("$bin" claims --http "$(http_of n1)") && [[ $claims == *planner-a*planner-b* ]]; }

say "Two agents claim the name 'planner'. One runs its program, and the other takes over when it is killed."
since=$(now_ms)
start_planner planner-a n2
wait_for "the first planner runs" is_planning planner-a
start_planner planner-b n7
wait_for "the second planner is a standby" has_standby
echo "    ${claims//$'\n'/$'\n'    }"
check "programs that have started" "$(cat "$dir"/agents/planner-?.heard | wc -l)" 1
since=$(now_ms)
signal_process "$dir/agents/planner-a.pid" KILL
wait_for "the second planner runs" is_planning planner-b
told "the standby on n7 runs its program" "$took"
check "the fencing number has grown" "$(sort -Cnu <(cat "$dir"/agents/planner-?.heard) && echo yes)" yes
signal_process "$dir/agents/planner-b.pid" TERM
