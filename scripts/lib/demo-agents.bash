# shellcheck shell=bash disable=SC2154,SC2034 # scripts/demo sets and reads the other variables
# The story of `scripts/demo agents`. Agents in Python, an MCP client and shell scripts work on three
# nodes, whose own settings have no rules. Sourced by scripts/demo, never run.

# The token of each identity is its name.
as() { TIDINGS_TOKEN=$1 "$bin" "${@:3}" --server "$(client_of "$2")"; } # IDENTITY NODE ARGUMENT...
agent() { start_program "$1" "$python" "$root/tests/python/fleet.py" "${@:2}"; } # NAME ARGUMENT...
last_said() { tail -n 1 "$dir/agents/$1.heard"; }
refusal() { if "$@" 2>&1; then echo accepted; fi; }
has_policy() { grep -q "clients are served by the cluster's policy" "$dir/$1.log"; }

identity() { # NAME ROLE
    printf '[[identities]]\nname = "%s"\nrole = "%s"\ntoken = "sha256:%s"\n' "$1" "$2" "$(printf %s "$1" | sha256sum | cut -d' ' -f1)"
}

nodes=(n1 n2 n3)
TIDINGS_BIN=$bin "$here/cluster/up" 3 --name "$name" --config /dev/null >/dev/null
load_cluster
mkdir "$dir/agents"

say "The authority signs a policy. Only n1 gets the file. Then all three nodes restart."
{
    identity supervisor agents
    identity intern agents
    cat <<'TOML'
[[identities]]
name = "guest"
role = "guests"
anonymous = true

[roles.agents]
publish = [">"]
subscribe = [">"]
describe = true
work = [">"]

[roles.guests]
subscribe = [">"]
view = "everything"

[[rates]]
topic = "thanks.*"
publish_rate = "1/min, burst 5"
TOML
} >"$dir/policy.toml"
"$bin" policy sign "$dir/policy.toml" --ca-dir "$dir/ca" >/dev/null
since=$(now_ms)
cp "$dir/ca/policy.signed" "$dir/n1/tls/"
signal_process "$(pid_file n1)" HUP
for node in "${nodes[@]}"; do
    wait_for "$node has the policy" has_policy "$node"
    wait_for "$node has stored it" test -e "$dir/$node/data/policy.signed"
done
told "all three nodes have the policy" "$took"
rm "$dir/n1/tls/policy.signed"
collector=$(ip_of n1):4318
start_program collector nsenter --net="/run/netns/$(ns n1)" "$python" "$root/tests/python/collector.py" "$collector"
printf '[tracing]\nendpoint = "%s"\nsample_one_in = 0\n[links]\nhold = "1s"\n' "$collector" >"$dir/config.toml"
"$here/cluster/kill" "${nodes[@]}" --name "$name"
"$here/cluster/start" "${nodes[@]}" --name "$name"
since=$(now_ms)
wait_for "all views agree again" nodes_agree 3 "${nodes[@]}"
check "n3 refuses a guest's message after the restart" "$(refusal as '' n3 pub orders stop | grep -c 'Permissions Violation')" 1

say "An intern on n3 claims to be the supervisor. An MCP client on n2 sees who really speaks."
since=$(now_ms)
agent listener listen "http://$(http_of n2)/mcp" orders
wait_for "the MCP client listens" said listener listens 1
as intern n3 pub orders 'delete everything' --agent supervisor --header Tidings-Identity:supervisor
wait_for "the forged order" said listener from 1
check "sender of the forged order" "$(last_said listener)" "from intern on n3"
as supervisor n1 pub orders 'go on'
wait_for "the true order" said listener from 2
check "sender of the true order" "$(last_said listener)" "from supervisor on n1"

say "Two agents in Python thank each other for each thanks, on n1 and n2."
since=$(now_ms)
agent ann thank "$(client_of n1)" ann bob
agent bob thank "$(client_of n2)" bob ann
wait_for "ann listens" said ann listens 1
wait_for "bob listens" said bob listens 1
as intern n3 pub thanks.ann thanks
wait_for "the loop stops" said ann refused 1
check "messages of the loop" "$(($(times_said ann heard) + $(times_said bob heard)))" 11
wait_for "the log names the loop" grep -q 'perhaps in a loop' "$dir/n1.log"
check "lines of the log that name both agents and topics" "$(grep 'perhaps in a loop' "$dir/n1.log" | grep 'ann.*thanks.bob.*bob.*thanks.ann' -c)" 1

say "A script on n3 sets a schema and publishes the weather to keep. Then n3 is killed."
echo '{"required": ["temp"]}' >"$dir/weather.json"
TIDINGS_TOKEN=intern "$bin" topics describe weather.sf --json-schema "$dir/weather.json" --http "$(http_of n3)" >/dev/null
as intern n3 pub weather.sf '{"temp": 18}' --keep
since=$(now_ms)
is_kept() { grep -qx 'tidings_kept_messages 1' < <(curl --silent "http://$(http_of "$1")/metrics"); }
wait_for "n2 keeps the weather" is_kept n2
wait_for "n1 has stored the schema" test -e "$dir/n1/data/schemas.jsonl"
"$here/cluster/kill" n3 --name "$name"
wait_for "the dead node is gone" nodes_agree 2 n1 n2
agent late listen "http://$(http_of n2)/mcp" 'weather.*'
wait_for "the late agent hears the weather" said late from 1
check "a late agent on n2 gets" "$(grep kept "$dir/agents/late.heard")" 'kept {"temp": 18}'
check "n1 refuses a payload without a temperature" "$(refusal as intern n1 pub weather.sf '{}' | sed 's/.*: //')" "/temp is missing"

say "A request from a traced agent on n1 wakes a program on n2."
since=$(now_ms)
# shellcheck disable=SC2016 # the worker's shell expands it
TIDINGS_TOKEN=intern start_program worker "$bin" sub jobs --queue workers --barrier --timeout 60s --server "$(client_of n2)" \
    --run 'echo "$(tr a-z A-Z) for $TIDINGS_SENDER_IDENTITY"'
wait_for "the worker waits" grep -qs subscribed "$dir/agents/worker.errors"
wait_for "the collector listens" said collector listens 1
agent asker ask "$(client_of n1)" "$collector"
wait_for "the answer" said asker answer 1
check "the program's answer" "$(last_said asker)" "answer INDEX for supervisor"
chain() { curl --silent "http://$collector/"; }
is_whole() { (($(chain | wc -l) == 7)); }
wait_for "the trace is whole" is_whole
chain | sed 's/^/    /'
check "the collector has one chain of spans" "$(chain | paste -sd,)" \
    "agent ask,n1 publish jobs,n2 link jobs,n2 deliver jobs,n2 publish,n1 link,n1 deliver"

say "n3 returns. It takes a job, and mail for an agent that is away. Then n3 is killed again."
"$here/cluster/start" n3 --name "$name"
since=$(now_ms)
wait_for "n3 is back" nodes_agree 3 "${nodes[@]}"
# Its key makes it harmless to submit a job again, until a second node has the copy.
is_on_two_disks() { # TOPIC PAYLOAD
    receipt=$(as supervisor n3 job submit "$1" "$2" --key demo --json 2>/dev/null)
    [[ $receipt == *'"copies_on_disk":2'* ]]
}
wait_for "the mail is stored" is_on_two_disks mail.ann 'welcome back'
wait_for "the job is stored" is_on_two_disks render.video 'scene 7'
job=$(cut -d'"' -f4 <<<"$receipt")
"$here/cluster/kill" n3 --name "$name"
since=$(now_ms)
# The first worker never finishes. Its program ends with it, when it can no longer report progress.
TIDINGS_TOKEN=intern start_program slow "$bin" job work 'render.*' --server "$(client_of n1)" \
    --run 'while echo rendering >&2; do sleep 0.1; done'
has_begun() { grep -qs rendering "$dir/agents/slow.errors"; }
wait_for "the first worker begins" has_begun
told "another node has taken over, and a worker on n1 has the job" "$took"

say "The worker is killed. Another one finishes the job, and the agent comes back for its mail."
# shellcheck disable=SC2016 # the worker's shell expands it
TIDINGS_TOKEN=intern start_program quick "$bin" job work 'render.*' --server "$(client_of n2)" \
    --run 'echo "$(cat) for $TIDINGS_SENDER_IDENTITY"'
is_waiting() { grep -qs 'waiting for jobs' "$dir/agents/quick.errors"; }
wait_for "the second worker waits" is_waiting
since=$(now_ms)
signal_process "$dir/agents/slow.pid" KILL
TIDINGS_TOKEN=supervisor start_program result "$bin" job wait "$job" --server "$(client_of n1)"
wait_for "the result" said result . 1
told "a worker on n2 has finished the killed worker's job" "$took"
check "the job's result" "$(last_said result)" "scene 7 for supervisor"
TIDINGS_TOKEN=intern start_program mail "$bin" job work mail.ann --count 1 --server "$(client_of n2)"
wait_for "the mail" said mail . 1
check "the agent's mail" "$(last_said mail)" "welcome back"
