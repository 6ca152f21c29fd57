#!/bin/bash
# strongSwan 6.1 at both ends. One end rekeys a Child SA, and its Delete for the old SA is lost
# once. Meanwhile the other end is told to rekey the new SA. Does that end delete the SA in the
# middle?
#
# Guess: yes, as after any rekey (RFC 7296 §2.8).
#
# Seen with Debian's 6.1.0: it removes the SA in the middle and sends no Delete for it. The first
# end keeps that SA, and goes on waiting for the Delete:
#
#   Deletes of the second end: 0
#   first end: 2 REKEYED 3 INSTALLED
#
# Evergate sends its Delete before it answers such a rekey, and otherwise changes to the third SA
# after five seconds (node/protocols/ike/src/sa/replacement.rs).
#
# Needs Debian 12 on x86-64, iproute2, nftables, TUN devices and root. Fails if the behaviour
# changes.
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

fail() { tail -n 30 {first,second}/log; echo "changed: $*"; exit 1; }
within() {
    for _ in {1..300}; do "$@" >/dev/null 2>&1 && return; sleep 0.1; done
    fail "$*"
}
swanctl() {
    STRONGSWAN_CONF=/$1/conf SWANCTL_DIR=/$1 chroot . /usr/sbin/swanctl "${@:2}" --uri "unix:///$1/vici"
}
# Starts host $1 at 192.0.2.$2, with these lines in its connection and its child.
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
END
    STRONGSWAN_CONF=/$1/conf ip netns exec "$1" chroot . /usr/sbin/charon-systemd &
    within swanctl "$1" --load-all
}
ends() { printf 'local { auth = psk\n id = %s }\nremote { auth = psk\n id = %s }\n%s\n' "$@"; }
start first 1 "$(ends first second $'mobike = no\nremote_addrs = 192.0.2.2')" \
    $'local_ts = 10.1.0.1\nremote_ts = 10.1.0.2'
start second 2 "$(ends second first 'mobike = no')" $'local_ts = 10.1.0.2\nremote_ts = 10.1.0.1'
states() { swanctl "$1" --list-sas | sed -n 's/^  c: #\([0-9]*\), reqid [0-9]*, \([A-Z]*\).*/\1 \2/p' | xargs; }
has() { [ "$(states "$1")" = "$2" ]; }

swanctl first --initiate --child c >/dev/null
# The first transmission of the Delete is lost: INFORMATIONAL, behind the marker of port 4500.
ip netns exec second nft 'table ip loss { chain in { type filter hook input priority 0
    ip saddr 192.0.2.1 udp dport 4500 @th,240,8 37 drop; }; }'
swanctl first --rekey --child c >/dev/null
within grep 'sending DELETE for ESP CHILD_SA' first/log
swanctl second --rekey --child-id 2 >/dev/null
within grep 'inbound CHILD_SA c{3} established' second/log
ip netns exec second nft delete table ip loss
# Each end keeps a deleted SA for five seconds more.
within has second '3 INSTALLED'
within grep 'CHILD_SA c{1} closed' first/log
deletes=$(grep -c 'generating INFORMATIONAL request' second/log || true)
echo "Deletes of the second end: $deletes"
echo "first end: $(states first)"
[ "$deletes" = 0 ] && has first '2 REKEYED 3 INSTALLED'
