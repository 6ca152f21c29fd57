#!/bin/bash
# A strongSwan client with a virtual address is redirected (RFC 5685) from one strongSwan gateway to
# another, which has another pool. Does it get a tunnel there?
#
# Guess: yes. It asks for an address again, and leaves its own selector open as it did at first.
#
# So it is with 6.0.1, but Debian's 6.1.0 proposes its old address as TSi. The gateway gives it a
# new address and refuses the Child SA. The client deletes its old tunnel all the same, and stays on
# an IKE SA without a Child SA:
#
#   at the first gateway: 10.99.1.1, Child SAs: 1
#   at the second gateway: 10.99.2.1, TS_UNACCEPTABLE, Child SAs: 0
#
# Evergate puts the new address in place of the old one (node/protocols/ike/src/sa/readdress.rs).
#
# Needs Debian 12 on x86-64, iproute2, TUN devices and root. Fails if the behaviour changes.
SUITE=forky
VERSION=6.1.0-2
PACKAGES=({charon-systemd,strongswan-swanctl,libcharon-extra-plugins,libstrongswan-standard-plugins}=$VERSION)
set -euo pipefail

# The packages and their dependencies are unpacked into a temporary root directory.
if [ -z "${FINDING_WORK:-}" ]; then
    WORK=$(mktemp -d)
    trap 'rm -rf "$WORK"' EXIT
    mkdir -p "$WORK"/{lists/partial,cache/archives/partial,empty,root}
    touch "$WORK/status"
    mirror=$(awk '/^URIs:/ { print $2; exit }' /etc/apt/sources.list.d/debian.sources)
    keys=/usr/share/keyrings/debian-archive-keyring.gpg
    echo "deb [signed-by=$keys] $mirror $SUITE main" >"$WORK/sources.list"
    # Keep the machine's settings, but not its hooks, which clean its own cache.
    printf '#clear APT::Update::%s;\n' Pre-Invoke Post-Invoke{,-Success} >"$WORK/apt.conf"
    apt=(apt-get -qq -c "$WORK/apt.conf" -o APT::Sandbox::User=root -o Dir::Cache="$WORK/cache"
        -o Dir::State="$WORK" -o Dir::State::status="$WORK/status" -o Acquire::Languages=none
        -o Acquire::Check-Valid-Until=false
        -o Dir::Etc::sourcelist="$WORK/sources.list" -o Dir::Etc::sourceparts="$WORK/empty")
    "${apt[@]}" update --error-on=any
    "${apt[@]}" install --download-only --no-install-recommends "${PACKAGES[@]}" >/dev/null
    for deb in "$WORK"/cache/archives/*.deb; do dpkg-deb -x "$deb" "$WORK/root"; done
    FINDING_WORK=$WORK timeout -s KILL 120 unshare --net --pid --kill-child --mount-proc bash "$0"
    exit
fi
cd "$FINDING_WORK/root"
ln -s usr/{bin,sbin,lib,lib64} .
mkdir -p dev/net proc
for device in null random urandom net/tun; do touch "dev/$device" && mount --bind "/dev/$device" "dev/$device"; done
mount -t proc proc proc
mount -t tmpfs run /run
ip link add switch up type bridge

fail() { tail -n 30 {client,first,second}/log; echo "changed: $*"; exit 1; }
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
gateway() {
    start "$1" "$2" "$(ends gw client 'pools = p')" 'local_ts = 10.1.0.0/24' "pools { p { addrs = $3 } }"
}
gateway first 2 10.99.1.0/24
gateway second 3 10.99.2.0/24
start client 1 "$(ends client gw $'remote_addrs = 192.0.2.2\nvips = 0.0.0.0')" 'remote_ts = 10.1.0.0/24'
address() { grep -oP 'installing new virtual IP \K.*' client/log | tail -1; }
children() { swanctl client --list-sas | grep -c INSTALLED || true; }

swanctl client --initiate --child c >/dev/null
echo "at the first gateway: $(address), Child SAs: $(children)"
swanctl first --redirect --ike c --gateway 192.0.2.3 >/dev/null
within grep 'received TS_UNACCEPTABLE' client/log
within grep 'IKE_SA deleted' client/log
swanctl client --list-sas | grep -q ESTABLISHED || fail 'no IKE SA is left'
echo "at the second gateway: $(address), TS_UNACCEPTABLE, Child SAs: $(children)"
[ "$(address)" = 10.99.2.1 ] && [ "$(children)" = 0 ]
