# shellcheck shell=bash disable=SC2154 # scripts/demo sets the variables that are not set here
# The story of `scripts/demo mcp`. An MCP server has replicas in three languages on three machines,
# and a client in each language listens at one of them. Then agents talk through their nodes, and a
# tool writes a stream of tokens. Sourced by scripts/demo, never run.

# `weather://1`, `weather://2` and so on change once each, in this order. The
# last ones never change.
readonly RESOURCES=12
uris=() changes=0
for ((i = 1; i <= RESOURCES; i++)); do uris+=("weather://$i"); done
declare -A url=() marks=()

# --- Replicas and clients, each a process ----------------------------------------------------

start_python_replica() { start_program python-replica "$python" "$root/tests/python/mcp_replica.py" "$(client_of n1)" "${url[python]:-0}"; }

# Prints the URLs of the replicas in the order in which a client tries them.
urls() { # FIRST SECOND THIRD
    local language all=()
    for language in "$@"; do
        case $language in
            rust) all+=("http://$(ip_of n3):8900/mcp") ;;
            *) all+=("http://127.0.0.1:${url[$language]}/mcp") ;;
        esac
    done
    (IFS=, && echo "${all[*]}")
}

lines_of() { wc -l <"$dir/agents/$1.heard"; }

# --- Changes ---------------------------------------------------------------------------------

# Publishes the next change with a shell command at a node.
change() { # NODE
    local client
    changes=$((changes + 1))
    for client in "${clients[@]}"; do
        marks[$client-$changes]=$(lines_of "$client")
    done
    "$bin" mcp notify --server "$(client_of "$1")" weather "weather://$changes"
}

# Prints what a client has written since a change was published.
heard_since() { tail -n "+$((marks[$1-$2] + 1))" "$dir/agents/$1.heard"; } # CLIENT CHANGE
was_told() { grep -qx "told weather://$2" < <(heard_since "$1" "$2"); }    # CLIENT CHANGE
# A client also reads all resources again when it moves to another replica.
knows() { was_told "$1" "$2" || grep -qx "read weather://$2" < <(heard_since "$1" "$2"); } # CLIENT CHANGE

all_know() { # CHANGE...
    local change client
    for change in "$@"; do
        for client in "${clients[@]}"; do
            knows "$client" "$change" || return 1
        done
    done
}

hears_all() { # TEXT CHANGE...
    local text=$1
    shift
    wait_for "change $* known to all three clients" all_know "$@"
    told "$text" "$took"
}

# --- Streams ---------------------------------------------------------------------------------

follow() { start_program "$1" curl --silent --no-buffer "http://$(http_of "$2")/v1/streams/$stream"; } # FOLLOWER NODE

# --- The story -------------------------------------------------------------------------------

readonly clients=(python-client typescript-client rust-client)
readonly NODES=4 # the Rust replica runs a node in its own process
nodes=(n1 n2 n3)

say "Three machines run a node each. Beside each node runs a replica of one MCP server, in Python, TypeScript and Rust."
TIDINGS_BIN=$bin "$here/cluster/up" 3 --name "$name" >/dev/null
load_cluster
mkdir "$dir/agents"
since=$(now_ms)
start_python_replica
start_program typescript-replica "$node_js" "$programs/mcp_replica.mjs" "$(client_of n2)"
"$bin" tls cert create --node replica --ca-dir "$dir/ca" --dir "$dir/replica-tls" >/dev/null
start_program rust-replica nsenter --net="/run/netns/$(ns n3)" "$examples/replica" "$(ip_of n3):8900" "$(ip_of n3):7950" \
    "$dir/replica-tls" "$(ip_of n1):$CLUSTER_PORT" "$(ip_of n2):$CLUSTER_PORT"
for language in python typescript rust; do
    wait_for "the replica in $language" said "$language-replica" serves 1
    url[$language]=$(sed -n 's/^serves //p' "$dir/agents/$language-replica.heard")
done
told "three replicas serve, and all nodes know of them" "$took"

say "A client in each language listens at one replica for ${#uris[@]} resources."
since=$(now_ms)
start_program python-client "$python" "$root/tests/python/mcp_client.py" "$(urls typescript rust python)" "${uris[@]}"
start_program typescript-client "$node_js" "$programs/mcp_client.mjs" "$(urls rust python typescript)" "${uris[@]}"
start_program rust-client "$examples/listen" "$(urls python typescript rust)" "${uris[@]}"
for client in "${clients[@]}"; do
    wait_for "$client listens" said "$client" "read ${uris[-1]}" 1
done
told "all three listen and have read all resources" "$took"
for node in "${nodes[@]}"; do
    since=$(now_ms)
    change "$node"
    hears_all "a change published by a shell on $node reaches all three" "$changes"
done

say "The replica in Python is killed with -9, and something changes at once. Its client listens elsewhere."
since=$(now_ms)
signal_process "$dir/agents/python-replica.pid" KILL
change n2
wait_for "its client listens elsewhere" said rust-client listens 2
hears_all "its client listens elsewhere, and all know of the change" "$changes"
start_python_replica
wait_for "the replica in Python" said python-replica serves 2

say "The node of the replica in TypeScript is killed with -9, and something changes at once."
since=$(now_ms)
"$here/cluster/kill" n2 --name "$name"
change n3
hears_all "all know of the change" "$changes"
since=$(now_ms)
"$here/cluster/start" n2 --name "$name"
wait_for "all views agree again" nodes_agree $NODES "${nodes[@]}"
told "the node is back in all views" "$took"
since=$(now_ms)
change n2
hears_all "a change published there reaches all three" "$changes"

say "The first node is frozen for 6 s. Something changes meanwhile."
signal_process "$(pid_file n1)" STOP
since=$(now_ms)
wait_for "the others take it for dead" nodes_agree $((NODES - 1)) n2 n3
change n3
remaining=$((6000 - ($(now_ms) - since)))
if ((remaining > 0)); then
    sleep "$(printf '%d.%03d' $((remaining / 1000)) $((remaining % 1000)))" &
    wait $! # a signal interrupts `wait`, but not `sleep`
fi
signal_process "$(pid_file n1)" CONT
since=$(now_ms)
hears_all "all know of the change after the node resumes" "$changes"
wait_for "all views agree again" nodes_agree $NODES "${nodes[@]}"

say "The third machine is cut off. Something changes on both sides."
"$here/cluster/partition" n3 --name "$name"
since=$(now_ms)
wait_for "n1 and n2 on their own" nodes_agree 2 n1 n2
wait_for "n3 and the replica there on their own" nodes_agree 2 n3
told "each side sees only its own nodes" "$took"
change n1
change n3
"$here/cluster/heal" --name "$name"
since=$(now_ms)
hears_all "all know of both changes after the network heals" $((changes - 1)) "$changes"

say "No client has missed a change. After a loss, clients are told what changed, or of all resources if a node was killed."
due=0
for client in "${clients[@]}"; do
    known=0
    for ((i = 1; i <= changes; i++)); do
        ! knows "$client" "$i" || known=$((known + 1))
        ! was_told "$client" "$i" || due=$((due + 1))
    done
    check "changes that ${client/-/\'s } knows of" "$known" "$changes"
done
notified=$(cat "$dir"/agents/*-client.heard | grep -c '^told' || true)
printf '  %-62s %9s\n' "notifications to all clients together" "$notified"
printf '  %-62s %9s\n' "of these, notifications without a new change" "$((notified - due))"
# Allowed extra notifications: each resource once when the node is killed and once when it
# returns, and each change a second time.
check "no more than one killed node explains" \
    "$((notified - due <= ${#clients[@]} * (2 * RESOURCES + changes) ? 1 : 0))" 1

say "Two agents talk. Each is an ordinary MCP client of the node beside it."
since=$(now_ms)
start_program answerer "$python" "$root/tests/python/mcp_agent.py" "http://$(http_of n1)/mcp"
wait_for "the agent in Python waits for questions" said answerer listens 1
start_program asker "$node_js" "$programs/mcp_agent.mjs" "http://$(http_of n2)/mcp"
wait_for "the agent in TypeScript has an answer" said asker 'answer 42' 1
told "one asks on n2, in TypeScript; one answers on n1, in Python" "$took"
wait_for "the answerer learns of a second member" said answerer 'members answerer asker' 1

say "A tool on n2 streams its output. One follower reads it on n1 from the beginning, another joins late on n3."
mkfifo "$dir/tokens"
exec {tokens}<>"$dir/tokens"
start_program tool curl --silent --dump-header "$dir/agents/tool.head" --upload-file "$dir/tokens" --request POST "http://$(http_of n2)/v1/streams"
since=$(now_ms)
printf 'it is ' >&"$tokens"
wait_for "the stream has a name" grep -qs '^tidings-stream:' "$dir/agents/tool.head"
stream=$(sed -n 's/^tidings-stream: *\([^[:space:]]*\).*/\1/p' "$dir/agents/tool.head")
follow early n1
wait_for "the early follower receives the first token" said early 'data: it is ' 1
printf 'sunny' >&"$tokens"
wait_for "the early follower receives the second token" said early 'data: sunny' 1
follow late n3
wait_for "the late follower receives the last token" said late 'data: sunny' 1
for follower in early late; do
    check "text that the $follower follower received" "$(sed -n 's/^data: //p' "$dir/agents/$follower.heard" | tr -d '\n')" "it is sunny"
done
since=$(now_ms)
"$here/cluster/kill" n2 --name "$name"
# Followers wait for a node that is down, until its hold ends or it comes back without its streams.
"$here/cluster/start" n2 --name "$name"
for follower in early late; do
    wait_for "the $follower follower learns of the end" said "$follower" '"state":"aborted"' 1
done
told "the tool's node crashes and restarts, and both followers learn of it" "$took"
