#!/bin/bash
# A strongSwan branch with ESP in user space (kernel-libipsec) has two networks in `local_ts`. Its
# host has an address in the first, and reaches the second through a router. Does it get a tunnel?
#
# Guess: yes, because the first network has a source address for the route.
#
# So it is with 6.1.0, but Debian 12's 5.9.8 gives up the Child SA, also for the first network:
#
#   without an address in the second network: Child SAs: 0
#   error installing route with policy 10.3.0.0/24 === 10.1.0.2/32 out
#   unable to install IPsec policies (SPD) in kernel
#   with one: Child SAs: 1
#
# So a site that gets a further network goes down. The drills give such a peer an address in it.
#
# Needs Debian 12 on x86-64, iproute2, TUN devices and root. Fails if the behaviour changes.
VERSION=5.9.8-5+deb12u7
PACKAGES=({charon-systemd,strongswan-swanctl,libcharon-extra-plugins,libstrongswan-standard-plugins}=$VERSION)
set -euo pipefail

# The packages and their dependencies are unpacked into a temporary root directory.
if [ -z "${FINDING_WORK:-}" ]; then
    WORK=$(mktemp -d)
    trap 'rm -rf "$WORK"' EXIT
    mkdir -p "$WORK"/{lists/partial,cache/archives/partial,root}
    touch "$WORK/status"
    # Keep the machine's settings, but not its hooks, which clean its own cache.
    printf '#clear APT::Update::%s;\n' Pre-Invoke Post-Invoke{,-Success} >"$WORK/apt.conf"
    apt=(apt-get -qq -c "$WORK/apt.conf" -o APT::Sandbox::User=root -o Dir::Cache="$WORK/cache"
        -o Dir::State="$WORK" -o Dir::State::status="$WORK/status" -o Acquire::Languages=none)
    "${apt[@]}" update --error-on=any
    "${apt[@]}" install --download-only --no-install-recommends "${PACKAGES[@]}" >/dev/null
    for deb in "$WORK"/cache/archives/*.deb; do dpkg-deb -x "$deb" "$WORK/root"; done
    FINDING_WORK=$WORK timeout -s KILL 90 unshare --net --pid --kill-child --mount-proc bash "$0"
    exit
fi
cd "$FINDING_WORK/root"
mkdir -p dev/net proc
for device in null random urandom net/tun; do touch "dev/$device" && mount --bind "/dev/$device" "dev/$device"; done
mount -t proc proc proc
mount -t tmpfs run /run
ip link add switch up type bridge

fail() { tail -n 30 {branch,gateway}/log; echo "changed: $*"; exit 1; }
within() {
    for _ in {1..300}; do "$@" >/dev/null 2>&1 && return; sleep 0.1; done
    fail "$*"
}
swanctl() {
    STRONGSWAN_CONF=/$1/conf SWANCTL_DIR=/$1 chroot . /usr/sbin/swanctl "${@:2}" --uri "unix:///$1/vici"
}
# Starts host $1 at 192.0.2.$2, with these lines in its connection, its child and its file.
start() {
    mkdir "$1"
    ip netns add "$1"
    ip link add "$1" master switch up type veth peer name wire netns "$1"
    ip -n "$1" address add "192.0.2.$2/24" dev wire
    ip -n "$1" address add "10.1.0.$2/32" dev lo
    for link in wire lo; do ip -n "$1" link set $link up; done
    cat >"$1/conf" <<END
charon-systemd {
    load = random nonce openssl kdf drbg kernel-libipsec kernel-netlink socket-default vici
    plugins { vici { socket = unix:///$1/vici } }
    journal { default = -1 }
    filelog { log {
        path = /$1/log
        flush_line = yes
    } }
}
swanctl { load = random }
END
    cat >"$1/swanctl.conf" <<END
connections { c {
    $3
    children { c { $4 } }
} }
secrets { ike { secret = "a secret that only this script ever makes use of" } }
${5:-}
END
    STRONGSWAN_CONF=/$1/conf ip netns exec "$1" chroot . /usr/sbin/charon-systemd &
    within swanctl "$1" --load-all
}
ends() { printf 'local { auth = psk\n id = %s }\nremote { auth = psk\n id = %s }\n%s\n' "$@"; }
both='10.1.0.1/32, 10.3.0.0/24'
start gateway 2 "$(ends gw branch)" "local_ts = 10.1.0.2/32"$'\n'"remote_ts = $both"
start branch 1 "$(ends branch gw 'remote_addrs = 192.0.2.2')" "local_ts = $both"$'\n''remote_ts = 10.1.0.2/32'
ip -n branch route add 10.3.0.0/24 via 192.0.2.9
children() { swanctl branch --list-sas | grep -c INSTALLED || true; }

swanctl branch --initiate --child c >/dev/null 2>&1 || true
said=$(grep -oP '(error installing route|unable to install IPsec policies).*' branch/log | head -2) || fail 'no error'
echo "without an address in the second network: Child SAs: $(children)"
echo "$said"
[ "$(children)" = 0 ] || fail 'there is a Child SA'
ip -n branch address add 10.3.0.1/32 dev lo
within swanctl branch --initiate --child c
echo "with one: Child SAs: $(children)"
