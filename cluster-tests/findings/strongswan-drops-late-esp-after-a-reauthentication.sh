#!/bin/bash
# strongSwan 6.1 at both ends, with ESP in user space. ESP reaches the first end 0.3 s later than
# IKE does, as it does when charon's threads for ESP wait for a CPU. Under traffic, the first end
# reauthenticates with `make_before_break`, and then rekeys the Child SA. Are packets lost?
#
# Guess: no, in both cases. The new SAs are there before the old ones go.
#
# Seen with Debian's 6.1.0: after the rekey it accepts packets on the old SA for some seconds.
# After the reauthentication it removes the old SA as soon as its Delete is answered, and drops
# what is still on the way:
#
#   reauthentication: 12 of 200 lost (the number varies)
#   rekey: 0 of 200 lost
#
# Evergate delays that answer by 0.2 s if it has just sent on the SA
# (node/daemon/gateway/src/worker/effects.rs). A peer whose ESP is further behind still loses
# packets.
#
# Needs Debian 12 on x86-64, iproute2, ping, Python 3, TUN devices and root. Fails if the behaviour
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
    make_before_break = yes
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

# The ends talk through a relay at 192.0.2.3. IKE begins with four zeros on port 4500.
ip address add 192.0.2.3/24 dev switch
python3 - <<'END' &
import socket, threading
FIRST, SECOND = ("192.0.2.1", 4500), ("192.0.2.2", 4500)
relay = socket.socket(socket.AF_INET, socket.SOCK_DGRAM)
relay.bind(("192.0.2.3", 4500))
while True:
    datagram, sender = relay.recvfrom(65535)
    if sender == SECOND and any(datagram[:4]):
        threading.Timer(0.3, relay.sendto, (datagram, FIRST)).start()
    else:
        relay.sendto(datagram, SECOND if sender == FIRST else FIRST)
END
start first 1 \
    "$(ends first second $'mobike = no\nremote_addrs = 192.0.2.3\nlocal_port = 4500\nremote_port = 4500')" \
    $'local_ts = 10.1.0.1\nremote_ts = 10.1.0.2'
start second 2 "$(ends second first 'mobike = no')" $'local_ts = 10.1.0.2\nremote_ts = 10.1.0.1'
swanctl first --initiate --child c >/dev/null

# Prints the number of echo requests without a reply, while the first end runs this command.
lost_during() {
    ip netns exec first ping -n -c 200 -i 0.02 -W 2 -I 10.1.0.1 10.1.0.2 >replies &
    local ping=$!
    within grep 'bytes from' replies
    swanctl first "$@" >/dev/null
    wait "$ping" || true
    echo $((200 - $(grep -c 'bytes from' replies)))
    rm replies
}
# In the other order, strongSwan would put off the reauthentication by ten seconds.
reauthentication=$(lost_during --rekey --ike c --reauth)
grep -q 'IKE_SA c\[2\] established' first/log || fail "no reauthentication"
rekey=$(lost_during --rekey --child c)
grep -q 'CHILD_SA c{3} established' first/log || fail "no rekey"
echo "reauthentication: $reauthentication of 200 lost"
echo "rekey: $rekey of 200 lost"
[ "$rekey" = 0 ] && [ "$reauthentication" -gt 0 ]
