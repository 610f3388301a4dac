# shellcheck shell=bash disable=SC2154,SC2034 # scripts/demo sets and reads the other variables
# The step of `scripts/demo` in which users come and go. It speaks the NATS protocol with the functions
# of demo-tokens.bash. Sourced by scripts/demo, never run.

readonly USERS=600 USERS_AT_ONCE=20

# Subscribes each user to a topic of their own, until its first message.
arrive() { # USER...
    local socket=$users_socket user lines=()
    for user; do
        lines+=("SUB user.$user $user" "UNSUB $user 1")
    done
    send "${lines[@]}"
}

greet() { # TEXT USER...
    local socket=$greeter_socket user lines=()
    for user in "${@:2}"; do
        lines+=("PUB user.$user ${#1}" "$1")
    done
    send "${lines[@]}"
}

record_greetings() {
    local socket=$users_socket
    while receive; do
        echo "$topic $payload"
    done
}

# Succeeds if every user has a greeting, and otherwise greets again. A greeting that is published
# before the greeter's node knows the subscription reaches nobody, which can happen on a busy machine.
all_are_greeted() {
    sleep 0.2
    said users '^user' "$USERS" && return
    greet again "${all_users[@]}"
    return 1
}

knows_no_user() { [[ $(topic_views "$1") != *'"user.'* ]]; } # NODE

say "Up to 200 users a second subscribe to their own topics on n2. Each gets a greeting from n7 50 ms later, and leaves."
connect n2
users_socket=$socket
connect n7
greeter_socket=$socket
: >"$dir/agents/users.heard"
record_greetings >>"$dir/agents/users.heard" &
remember_process "$dir/agents/users.pid" $!
disown
mapfile -t all_users < <(seq "$USERS")
since=$(now_ms)
for ((i = 0; i < USERS; i += USERS_AT_ONCE)); do
    arrive "${all_users[@]:i:USERS_AT_ONCE}"
    sleep 0.05
    greet hello "${all_users[@]:i:USERS_AT_ONCE}"
    sleep 0.05
done
told "$USERS users have come" $(($(now_ms) - since))
since=$(now_ms)
wait_for "every user has a greeting" all_are_greeted
printf '  %-62s %9s\n' "greetings that arrived at the first attempt" "$(times_said users hello)"
check "users who got a greeting, if need be a repeated one" "$(cut -d' ' -f1 "$dir/agents/users.heard" | sort -u | wc -l)" "$USERS"
since=$(now_ms)
wait_for "the users are gone" knows_no_user n7
told "the last users are gone from the view of n7" "$took"
signal_process "$dir/agents/users.pid" KILL || true
exec {users_socket}>&- {greeter_socket}>&-
