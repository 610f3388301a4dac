# shellcheck shell=bash disable=SC2034 # the scripts that source this file read these variables
# Common functions of the scripts: names, processes, networks and views. Sourced, never run.
#
# A cluster C is a set of network namespaces. `tidings-C-hub` contains only a bridge. Each node nI
# has `tidings-C-nI` with one interface, eth0, on that bridge. The bridge has its own namespace, so
# that no firewall of the host or of a container runtime sees the packets between nodes. The host is
# one more machine on the bridge, at .254. So it reaches every node, even while nodes cannot reach
# each other. The state of the cluster is in target/clusters/C.

set -euo pipefail

here=$(readlink -f "$(dirname "${BASH_SOURCE[0]}")/..") # the folder `scripts`
root=$(dirname "$here")
script=$(realpath --relative-base="$root" "$0")

# The settings of a cluster. `up` chooses them and the other scripts read them: the number
# of nodes, the first three numbers of their addresses, the binary, the configuration file
# and the environment.
size=0 net='' bin='' config='' environment=()

readonly CLUSTER_PORT=7946 CLIENT_PORT=4222 HTTP_PORT=8222
readonly MAC='02:74:69:64:00:%02x' # the hardware address of a node, by its number
readonly NODES_MAX=200
readonly AGREE_SECONDS=60 # how long `up` waits for equal views
readonly FIRST_BUILD_SECONDS=510 # processor time to build the program and all its dependencies on an EPYC
# As in .cargo/config.toml, which cargo does not read from another directory. It would then build aws-lc again.
export AWS_LC_SYS_NO_JITTER_ENTROPY=${AWS_LC_SYS_NO_JITTER_ENTROPY:-1} AWS_LC_SYS_USE_SYSTEM=${AWS_LC_SYS_USE_SYSTEM:-0}
readonly STOP_SECONDS=30 # how long a node may take to leave before it is killed

die() {
    echo "$script: $*" >&2
    exit 1
}

# Prints the comment at the head of the script, which is its manual.
manual() {
    sed -n '2,/^$/s/^#\( \|$\)//p' "$0"
}

wrong_arguments() {
    manual >&2
    exit 2
}

# shellcheck source=scripts/lib/tools.bash
source "$here/lib/tools.bash"

# --- Arguments and settings of a cluster -----------------------------------------------------

# Removes --name and --help from the arguments. The others are in the array `rest`.
take_name() {
    name=tidings rest=()
    while (($#)); do
        case $1 in
            -h | --help) manual && exit 0 ;;
            --name) (($# > 1)) || wrong_arguments; name=$2; shift ;;
            --name=*) name=${1#--name=} ;;
            *) rest+=("$1") ;;
        esac
        shift
    done
    [[ $name =~ ^[a-z0-9]([a-z0-9-]{0,38}[a-z0-9])?$ ]] ||
        die "--name takes 1 to 40 of a-z, 0-9 and '-', not '$name'"
    dir=$root/target/clusters/$name
}

# Reads the settings that `up` wrote.
load_cluster() {
    if ! [[ -f $dir/settings ]] || ! netns_exists "$(ns hub)"; then
        die "cluster '$name' does not exist; start it with scripts/cluster/up, see scripts/cluster/up --help"
    fi
    # shellcheck source=/dev/null
    source "$dir/settings"
}

save_cluster() {
    {
        printf 'size=%q\nnet=%q\nbin=%q\nconfig=%q\n' "$size" "$net" "$bin" "$config"
        printf 'environment=(%s)\n' "${environment[*]@Q}"
    } >"$dir/settings"
}

ns() { echo "tidings-$name-$1"; }
ip_of() { echo "$net.${1#n}"; }
client_of() { echo "$(ip_of "$1"):$CLIENT_PORT"; }
http_of() { echo "$(ip_of "$1"):$HTTP_PORT"; }
all_nodes() { seq -f 'n%.0f' "$size"; }

# Fails unless every argument is a node of this cluster.
check_nodes() {
    local node
    for node in "$@"; do
        if ! [[ $node =~ ^n[1-9][0-9]{0,2}$ ]] || ((${node#n} > size)); then
            die "cluster '$name' has no node '$node', only n1 to n$size"
        fi
    done
}

# --- Privileges ------------------------------------------------------------------------------

may_make_namespaces() {
    [[ $(id -u) == 0 && -w /run ]] && unshare --net true 2>/dev/null
}

need_privileges() {
    need ip nsenter unshare flock
    may_make_namespaces ||
        die "needs root to make network namespaces (scripts/demo and scripts/test also run without root where the kernel allows user namespaces)"
}

# Fails early, before a build, if `with_namespaces` cannot work.
need_namespaces() {
    need ip nsenter unshare flock
    may_make_namespaces || unshare --user --map-root-user --net --mount true 2>/dev/null ||
        die "needs root, or a kernel that allows unprivileged user namespaces"
}

# Runs a command where it can make namespaces: here if possible, or else in a user namespace with an
# empty network, which ends with the command.
with_namespaces() {
    if may_make_namespaces; then
        "$@"
    else
        # shellcheck disable=SC2016 # the inner shell expands it
        unshare --user --map-root-user --net --mount \
            sh -c 'mount -t tmpfs tmpfs /run && ip link set lo up && exec "$@"' sh "$@"
    fi
}

# --- The binary ------------------------------------------------------------------------------

# Sets `bin` to the static program that the packages ship.
build_static() { # TRIPLE
    local python options=(--locked --manifest-path "$root/Cargo.toml" --profile dist --features jemalloc --bin tidings --target "$1")
    need cc make
    add_rust_targets "$1" || die "needs Rust's target $1; install Rust with rustup, or name a program that is built already"
    if [[ $1 == aarch64-* ]]; then
        # Zig compiles for Arm on either processor, whereas Ubuntu's musl-gcc for Arm cannot build jemalloc.
        need venv
        python=$("$root/tests/python/venv" arm)
        # Kernels for Arm have pages of up to 64 KiB, and jemalloc aborts if it was built for smaller ones.
        PATH=${python%/*}:$PATH JEMALLOC_SYS_WITH_LG_PAGE=16 CARGO_PROFILE_DIST_STRIP=symbols cargo zigbuild "${options[@]}" >&2
    else
        need musl-gcc
        env "CC_${1//-/_}=musl-gcc" cargo build "${options[@]}" >&2
    fi
    bin=${CARGO_TARGET_DIR:-$root/target}/$1/dist/tidings
}

# Sets `bin` to $TIDINGS_BIN, or builds the program with the profile of the tests.
build_binary() {
    if [[ -n ${TIDINGS_BIN:-} ]]; then
        bin=$(readlink -f "$TIDINGS_BIN")
    else
        need cargo cc
        bin=${CARGO_TARGET_DIR:-$root/target}/debug/tidings
        [[ -x $bin ]] || echo "Building Tidings; the first time that takes about $((FIRST_BUILD_SECONDS / $(nproc) / 60 + 1)) minutes." >&2
        cargo build --profile test --bin tidings --manifest-path "$root/Cargo.toml" >&2
    fi
    [[ -x $bin ]] || die "there is no binary at $bin"
}

# Starts another target directory with a copy of the dependencies that are built already, so that
# cargo builds only the crates of Tidings there. Does nothing if that directory has a build.
copy_dependencies() { # TARGET_DIRECTORY
    local from=${CARGO_TARGET_DIR:-$root/target}/debug/build to=$1/debug/build
    [[ -d $from && ! -d $to ]] || return 0
    mkdir -p "$to"
    find "$from" -mindepth 1 -maxdepth 1 ! -name 'tidings*' -exec cp -a --reflink=auto --target-directory "$to" {} +
}

# --- Processes: signal only those that the scripts started -----------------------------------

# Sets `ticks` to the start time of a process in clock ticks. Fails if it has ended or is a zombie.
# It starts no process itself, because scripts call it in loops.
read_start_time() { # PID
    local stat
    { read -r stat <"/proc/$1/stat"; } 2>/dev/null || return 1
    read -ra stat <<<"${stat##*) }"
    ticks=${stat[19]}
    [[ ${stat[0]} != Z ]]
}

remember_process() { # FILE PID
    local ticks
    read_start_time "$2" || ticks=gone
    echo "$2 $ticks" >"$1"
}

# Signals the process remembered in a file. Fails if that process has ended. Signal 0 only checks.
signal_process() { # FILE SIGNAL
    local pid start ticks
    [[ -f $1 ]] && read -r pid start <"$1" && read_start_time "$pid" && [[ $ticks == "$start" ]] &&
        kill -s "$2" "$pid" 2>/dev/null
}

pid_file() { echo "$dir/$1/pid"; }
runs() { signal_process "$(pid_file "$1")" 0; }

# Waits until all these nodes have ended. Fails if one still runs after STOP_SECONDS.
wait_stopped() {
    local node deadline=$((SECONDS + STOP_SECONDS))
    for node in "$@"; do
        while runs "$node"; do
            ((SECONDS < deadline)) || return 1
            sleep 0.05
        done
    done
}

# Starts the process of a node and appends its output to its log.
start_node() {
    local node=$1 seed seeds=() extra=()
    for seed in n1 n2 n3; do
        ((${seed#n} > size)) || seeds+=(--seed "$(ip_of "$seed"):$CLUSTER_PORT")
    done
    [[ -z $config ]] || extra=(--config "$config")
    env -u TIDINGS_BIN -u TIDINGS_PREVIOUS_BIN -u HTTPS_PROXY -u https_proxy -u NO_PROXY -u no_proxy \
        TIDINGS_ADMIT="$net.0/24" "${environment[@]}" \
        setsid nsenter --net="/run/netns/$(ns "$node")" \
        "$bin" run "${extra[@]}" --name "$node" --cluster "$name" "${seeds[@]}" \
        --listen "$(ip_of "$node"):$CLUSTER_PORT" \
        --client "$(client_of "$node")" --http "$(http_of "$node")" \
        --tls-dir "$dir/$node/tls" --data-dir "$dir/$node/data" \
        </dev/null >>"$dir/$node.log" 2>&1 &
    remember_process "$(pid_file "$node")" $!
    disown
}

# Writes cluster.json to a temporary file and renames it, so that readers never see half of it.
write_cluster_json() {
    local node separator='' pid
    {
        printf '['
        for node in $(all_nodes); do
            read -r pid _ <"$(pid_file "$node")"
            printf '%s\n  {"node":"%s","ns":"%s","pid":%s,"cluster":"%s","client":"%s","http":"%s"}' \
                "$separator" "$node" "$(ns "$node")" "$pid" "$(ip_of "$node"):$CLUSTER_PORT" \
                "$(client_of "$node")" "$(http_of "$node")"
            separator=,
        done
        printf '\n]\n'
    } >"$dir/cluster.json.new"
    mv "$dir/cluster.json.new" "$dir/cluster.json"
}

# --- Network ---------------------------------------------------------------------------------

netns_exists() { [[ -e /run/netns/$1 ]]; }

# Prints the name of the host's interface to the bridge. The kernel allows at most 15 bytes.
host_interface() { printf 'tid%08x' "$(cksum <<<"$name" | cut -d' ' -f1)"; }

# Sets `net` to the first three numbers of a free /24 of 198.18.0.0/15, the range for test networks.
# The search begins at a hash of the name, so a cluster usually gets the same network again.
choose_net() {
    local first i index used
    first=$(cksum <<<"$name" | cut -d' ' -f1)
    used=$(ip -4 route show table all; ip -4 -o addr show)
    for ((i = 0; i < 512; i++)); do
        index=$(((first + i) % 512))
        net=198.$((18 + index / 256)).$((index % 256))
        [[ $used == *" $net."* || $used == "$net."* || $used == *$'\n'"$net."* ]] || return 0
    done
    die "no /24 of 198.18.0.0/15 is free on this host"
}

lay_wires() {
    local node hub host
    hub=$(ns hub) host=$(host_interface)
    ip netns add "$hub"
    ip link add "$host" type veth peer name host netns "$hub"
    ip addr add "$net.254/24" dev "$host"
    ip link set "$host" up
    {
        echo "link add bridge type bridge"
        echo "link set bridge up"
        echo "link set host master bridge up"
        for node in $(all_nodes); do
            ip netns add "$(ns "$node")"
            printf "link add %s type veth peer name eth0 address $MAC netns %s\n" "$node" "${node#n}" "$(ns "$node")"
            echo "link set $node master bridge up"
        done
    } | ip -n "$hub" -batch -
    for node in $(all_nodes); do
        printf '%s\n' "link set lo up" "addr add $(ip_of "$node")/24 dev eth0" "link set eth0 up" |
            ip -n "$(ns "$node")" -batch -
    done
    mend_wires
}

# Deleting the namespaces also deletes the interfaces in them.
remove_wires() {
    local file
    for file in "/run/netns/tidings-$name-"*; do
        [[ ${file##*/} =~ ^tidings-"$name"-(hub|n[0-9]+)$ ]] || continue
        ip netns del "${file##*/}"
    done
    # A deleted namespace lives on for a moment, and so does the host's interface.
    ip link del "$(host_interface)" 2>/dev/null || true
}

# Gives each node permanent hardware addresses of all others. Without address queries, a large
# cluster does not fill the kernel's neighbour table.
mend_wires() {
    local from i
    for from in $(all_nodes); do
        for ((i = 1; i <= size; i++)); do
            [[ $from == "n$i" ]] || printf "neigh replace %s lladdr $MAC dev eth0 nud permanent\n" "$net.$i" "$i"
        done | ip -n "$(ns "$from")" -batch -
    done
}

# Silently drops packets from one node to others, by sending them to an unused hardware address. The
# sender gets no error, as in a real partition.
cut_wires() { # FROM TO...
    local from=$1 to
    shift
    for to in "$@"; do
        echo "neigh replace $(ip_of "$to") lladdr 02:de:ad:00:00:00 dev eth0 nud permanent"
    done | ip -n "$(ns "$from")" -batch -
}

# --- Views -----------------------------------------------------------------------------------

# GETs a path from each of these nodes and prints one line for each. A line is empty
# if there is no answer.
fetch() { # PATH NODE...
    local path=$1 node urls=()
    shift
    for node in "$@"; do
        urls+=("http://$(http_of "$node")$path")
    done
    curl --silent --noproxy '*' --max-time 2 --write-out '\n' "${urls[@]}" || true
}

# Prints the live nodes in the view of each of these nodes, without the fields that
# depend on the observer.
live_views() { # NODE...
    fetch /v1/nodes "$@" | while read -r answer; do
        sed -E 's/,?"link":(null|\{[^}]*\})//g' <<<"$answer" | grep -o '{[^}]*"live":true[^}]*}' |
            sed -E 's/,?"self":(true|false)//' | sort | tr -d '\n' || true
        echo
    done
}

# Prints the topics and their numbers of members in the view of each of these nodes.
topic_views() { # NODE...
    fetch /v1/topics "$@" | sed -E 's/,?"local":[0-9]+//g'
}

# Succeeds if all these nodes see the same live nodes, and exactly LIVE of them.
nodes_agree() { # LIVE NODE...
    local live=$1 views
    shift
    views=$(live_views "$@" | sort -u)
    [[ $views != *$'\n'* && $(grep -o '"live":true' <<<"$views" | wc -l) == "$live" ]]
}

# Prints the wall clock in milliseconds.
now_ms() { echo "$((${EPOCHREALTIME/[.,]/} / 1000))"; }
