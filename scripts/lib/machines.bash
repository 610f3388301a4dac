# shellcheck shell=bash disable=SC2154 # scripts/lib/cluster.bash sets the cluster's variables
# Machines for scripts/test-packages: a process, a container or a whole Debian, each in the network
# namespace of a node. Sourced after scripts/lib/cluster.bash, never run.

# For each machine: how nsenter enters it, its PATH, and its control group.
declare -A entrance paths cgroups

# Runs a command on a machine.
on() { # NODE COMMAND...
    local way
    read -ra way <<<"${entrance[$1]}"
    timeout 120 env -i PATH="${paths[$1]}" "$(command -v nsenter)" "${way[@]}" "${@:2}" </dev/null
}

start_process() { # NODE PATH COMMAND...
    mkdir -p "$dir/$1"
    entrance[$1]=--net=/run/netns/$(ns "$1") paths[$1]=$2
    env -i PATH="$2" "$(command -v nsenter)" "${entrance[$1]}" "${@:3}" </dev/null &>>"$dir/$1.log" &
    remember_process "$(pid_file "$1")" $!
}

# Runs the image in $dir/bundle with a read-only root and without capabilities. Arguments replace
# the image's command.
start_container() { # NODE [FILE:MOUNT | VARIABLE=VALUE]... -- [ARGUMENT...]
    local node=$1 mounts=() variables=() library
    shift
    while [[ $1 != -- ]]; do
        if [[ $1 == /* ]]; then mounts+=("$1"); else variables+=("$1"); fi
        shift
    done
    # A program for development is not static.
    for library in $(ldd "$dir/bundle/rootfs/usr/bin/tidings" 2>/dev/null | grep -o '/[^ ]*'); do
        mounts+=("$library:$library")
    done
    mkdir -p "$dir/$node"
    jq --arg rootfs "$dir/bundle/rootfs" --arg net "/run/netns/$(ns "$node")" \
        --arg mounts "$(printf '%s\n' "${mounts[@]}")" --arg arguments "$(printf '%s\n' "${@:2}")" '
        .root = {path: $rootfs, readonly: true} | .process += {terminal: false, capabilities: {}}
        | .process.env += $ARGS.positional
        | if $arguments != "" then .process.args = .process.args[:1] + ($arguments | split("\n")) else . end
        | (.linux.namespaces[] | select(.type == "network")).path = $net
        | .mounts += [$mounts | split("\n")[] | split(":") | {source: .[0], destination: .[1], options: ["bind"]}]
        ' "$dir/bundle/config.json" --args "${variables[@]}" >"$dir/$node/config.json"
    rm -f "$dir/$node/container"
    runc run --bundle "$dir/$node" --pid-file "$dir/$node/container" "$(ns "$node")" </dev/null &>>"$dir/$node.log" &
    eventually test -s "$dir/$node/container"
    remember_process "$(pid_file "$node")" $!
    # Commands run as the image's user, as they do with `docker exec` and `kubectl exec`.
    entrance[$node]="--all --setuid 10001 --setgid 10001 --target $(<"$dir/$node/container")" paths[$node]=/usr/bin
}

# Prints the path of a minimal system with systemd. Makes it once, from this machine's apt sources.
bare_debian() {
    local release mirror bare
    # shellcheck source=/dev/null
    release=$(source /etc/os-release && echo "$VERSION_CODENAME")
    bare=$root/target/bare-$release
    if ! [[ -d $bare ]]; then
        apt-get update -qq >&2
        # shellcheck disable=SC2016 # apt expands it
        mirror=$(apt-get indextargets --format '$(REPO_URI)' "Release: $release" "Component: main" | sed -n 1p)
        rm -rf "$bare.new"
        mmdebstrap --quiet --variant=minbase --include=systemd-sysv "$release" "$bare.new" "$mirror" >&2 ||
            die "cannot make a bare system from $mirror"
        mv "$bare.new" "$bare"
    fi
    echo "$bare"
}

# Boots the system in $dir/NODE/root, which is a bare one the first time.
boot_debian() { # NODE
    local node=$1 system=$dir/$1/root bare unified
    need mmdebstrap systemd-nspawn
    if ! [[ -d $system ]]; then
        bare=$(bare_debian)
        mkdir -p "$dir/$node"
        cp -a "$bare" "$system"
        echo "$node" >"$system/etc/hostname"
        : >"$system/etc/resolv.conf"
    fi
    # Each systemd gets a control group to itself, so this machine needs no systemd of its own.
    unified=$(findmnt -fnt cgroup2 -o TARGET) || die "needs version 2 of control groups"
    cgroups[$node]=$unified$(sed -n 's/^0:://p' /proc/self/cgroup)/$(ns "$node")
    mkdir -p "${cgroups[$node]}"
    (
        echo "$BASHPID" >"${cgroups[$node]}/cgroup.procs"
        # shellcheck disable=SC2016 # the inner shell expands it
        exec unshare --mount sh -c 'mount --bind "$0" /sys/fs/cgroup && exec "$@"' "$unified" \
            systemd-nspawn --boot --directory "$system" --machine "$(ns "$node")" --register=no --keep-unit \
            --link-journal=no --resolv-conf=off --network-namespace-path "/run/netns/$(ns "$node")"
    ) </dev/null &>>"$dir/$node.log" &
    remember_process "$(pid_file "$node")" $!
    paths[$node]=/usr/sbin:/usr/bin:/sbin:/bin
    eventually has_booted "$node"
}

has_booted() { # NODE
    entrance[$1]="--all --target $(grep -m 1 . "${cgroups[$1]}/payload/init.scope/cgroup.procs")" &&
        [[ $(on "$1" systemctl is-system-running) =~ running|degraded ]]
}

stop_machines() { # NODE...
    local node signal
    for signal in TERM KILL; do
        for node in "$@"; do
            signal_process "$(pid_file "$node")" "$signal" || true
        done
        wait_stopped "$@" && break
    done
    for node in "$@"; do
        [[ -d ${cgroups[$node]:-} ]] || continue
        echo 1 >"${cgroups[$node]}/cgroup.kill"
        eventually find "${cgroups[$node]}" -depth -type d -delete
    done
}
