# shellcheck shell=bash disable=SC2154 # scripts/lib/cluster.bash sets `script`
# Finds the tools that a script needs, and installs missing ones. Sourced, never run.

has_tool() {
    case $1 in
        ca-certificates) [[ -d /usr/share/ca-certificates/mozilla ]] ;;
        libnats) [[ -e /usr/include/nats/nats.h ]] ;;
        venv) python3 -c 'import ensurepip, venv' 2>/dev/null ;;
        *) command -v "$1" >/dev/null ;;
    esac
}

# Prints the Debian packages that contain a tool.
packages_with() {
    case $1 in
        cc) echo gcc libc6-dev ;;
        dnsmasq) echo dnsmasq-base ;;
        dpkg-deb) echo dpkg ;;
        dpkg-scanpackages) echo dpkg-dev ;;
        flock | nsenter | unshare) echo util-linux ;;
        ip) echo iproute2 ;;
        libnats) echo libnats-dev ;;
        musl-gcc) echo musl-tools ;;
        nft) echo nftables ;;
        qemu-*) echo qemu-user ;;
        strip) echo binutils ;;
        systemd-nspawn) echo systemd-container ;;
        venv) echo python3 python3-venv ;;
        *) echo "$1" ;;
    esac
}

# Installs missing tools, and says so before: on Debian and Ubuntu, as root or with sudo. Elsewhere
# it names them and ends the script. Call it before any build.
need() { # TOOL...
    local tool missing=() packages=() as_root=()
    for tool in "$@"; do
        has_tool "$tool" || missing+=("$tool")
    done
    ((${#missing[@]})) || return 0
    [[ " ${missing[*]} " != *' cargo '* ]] || die "needs cargo; install Rust 1.100 or newer with rustup"
    for tool in "${missing[@]}"; do
        read -ra with <<<"$(packages_with "$tool")"
        packages+=("${with[@]}")
    done
    [[ $(id -u) == 0 ]] || as_root=(sudo)
    local install=("${as_root[@]}" apt-get install -y --no-install-recommends "${packages[@]}")
    if ! has_tool apt-get || ! may_become_root; then
        die "needs ${missing[*]}; on Debian and Ubuntu: ${install[*]}"
    fi
    echo "$script: installing ${packages[*]}" >&2
    "${as_root[@]}" apt-get update -qq >&2
    DEBIAN_FRONTEND=noninteractive "${install[@]}" -qq >/dev/null
}

# Succeeds if commands can run as root, possibly after somebody types a password.
may_become_root() {
    [[ $(id -u) == 0 ]] || { has_tool sudo && { [[ -t 0 ]] || sudo -n true 2>/dev/null; }; }
}

# Installs Rust's standard library for other targets. Fails if one is missing and rustup cannot get it.
add_rust_targets() { # TARGET...
    local triple
    for triple in "$@"; do
        compgen -G "$(rustc --print target-libdir --target "$triple")/libstd-*" >/dev/null ||
            rustup target add "$triple" >&2 || return 1
    done
}
