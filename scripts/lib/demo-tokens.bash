# shellcheck shell=bash disable=SC2154,SC2034 # scripts/demo sets and reads the other variables
# The step of `scripts/demo` in which a tool streams tokens. The tool and its caller speak the NATS
# protocol themselves, so the demo needs no client library. Sourced by scripts/demo, never run.

readonly REQUESTS=50
readonly ANSWER=(every token of this answer arrives once and in order)

# Sends lines in one write, as a client library does. Bash itself would write them one by one.
send() { # LINE...
    local text
    printf -v text '%s\r\n' "$@"
    cat <<<"${text%$'\n'}" >&"$socket"
}

connect() { # NODE
    exec {socket}<>"/dev/tcp/$(ip_of "$1")/$CLIENT_PORT"
    send 'CONNECT {"verbose":false}'
}

# Sets `topic` and `payload` to those of the next message. Fails if none comes in time.
receive() {
    local operation IFS=$' \r'
    while read -r -t $((patience_ms / 1000)) -u "$socket" operation topic _; do
        case $operation in
            PING) send PONG ;;
            MSG) read -r -u "$socket" payload && return ;;
        esac
    done
    return 1
}

# Publishes the tokens of the answer on the topic that each request names.
run_tool() { # NODE
    local token lines
    connect "$1"
    send 'SUB tool.llm.ask 1'
    while receive; do
        lines=()
        for token in "${ANSWER[@]}"; do
            lines+=("PUB $payload ${#token}" "$token")
        done
        send "${lines[@]}"
    done
}

# Subscribes to a new topic, and asks for an answer there. Succeeds if the answer is complete.
ask_tool() { # NUMBER
    local new_topic=tool.llm.req-$1 token
    # UNSUB with a count ends the subscription after the last token.
    send "SUB $new_topic $1" "UNSUB $1 ${#ANSWER[@]}" "PUB tool.llm.ask ${#new_topic}" "$new_topic"
    for token in "${ANSWER[@]}"; do
        receive && [[ $topic == "$new_topic" && $payload == "$token" ]] || return 1
    done
}

knows_tool() { [[ $(topic_views "$1") == *'"tool.llm.ask"'* ]]; } # NODE

say "A tool on n8 streams tokens. Its caller on n1 subscribes to a new topic for each request, and asks at once."
run_tool n8 &
remember_process "$dir/agents/tool.pid" $!
disown
since=$(now_ms)
wait_for "n1 knows the tool" knows_tool n1
connect n1
since=$(now_ms)
complete=0
while ((complete < REQUESTS)) && ask_tool "$complete"; do
    complete=$((complete + 1))
done
told "the requests have run, one after the other" $(($(now_ms) - since))
check "complete answers" "$complete" "$REQUESTS"
exec {socket}>&-
signal_process "$dir/agents/tool.pid" KILL || true
