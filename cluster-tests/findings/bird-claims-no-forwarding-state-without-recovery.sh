#!/bin/bash
# BIRD has `graceful restart on`, and another host has kept forwarding for it. Does it tell its
# neighbour that forwarding was preserved (RFC 4724 §3), as FRR can with `preserve-fw-state`?
#
# Seen with BIRD 2.0.12: only in the first session after a start with `-R`. In every other session
# the flag is clear, and a helping neighbour drops the routes that it has kept when the session
# opens.
#
#   started normally: none; started with -R: ipv4; its second session: none
#
# That is why a gateway with BIRD on its members loses packets in a move, and one with FRR does not.
#
# Needs Debian 12 and root. Fails if the behaviour changes.
PACKAGES=(bird2=2.0.12-7 iproute2=6.1.0-3)
set -euo pipefail

# The packages are unpacked into a temporary folder, which private namespaces lay over /usr.
if [ -z "${WORK:-}" ]; then
    WORK=$(mktemp -d)
    trap 'rm -rf "$WORK"' EXIT
    mkdir -p "$WORK"/{debs/partial,root}
    apt-get install -qq --download-only --reinstall --allow-downgrades --no-install-recommends \
        -o Dir::Cache::archives="$WORK/debs" -o APT::Sandbox::User=root "${PACKAGES[@]}" >/dev/null
    for deb in "$WORK"/debs/*.deb; do dpkg-deb -x "$deb" "$WORK/root"; done
    WORK=$WORK timeout -s KILL 40 unshare --net --pid --kill-child --mount-proc bash "$0"
    exit
fi
cd "$WORK"
mount -t overlay -o "lowerdir=$WORK/root/usr:/usr" packages /usr
ip link set lo up

# Starts router $1, whose neighbour is router $2, with further options.
start() {
    cat >"$1.conf" <<END
router id 192.0.2.$1;
protocol bgp far {
    local 127.0.0.$1 port 1179 as 6500$1; neighbor 127.0.0.$2 port 1179 as 6500$2;
    multihop; strict bind; graceful restart on; connect delay time 1; connect retry time 1;
    ipv4 { import all; export none; };
}
END
    bird -f -c "$1.conf" -s "$1.ctl" "${@:3}" &
}

# The families for which router $2 claims preserved forwarding, as router $1 sees it.
preserved() {
    until birdc -s "$1.ctl" show protocols all far >shown 2>&1 && grep -q Established shown; do
        sleep 0.2
    done
    families=$(sed -n '/Neighbor capabilities/,$ s/.*AF preserved: *//p' shown)
    echo "${families:-none}"
}

start 1 2 && start 2 1
start 3 4 && start 4 3 -R
seen="started normally: $(preserved 1 2); started with -R: $(preserved 3 4)"
while birdc -s 4.ctl show status | grep -q recovery; do sleep 0.2; done
birdc -s 4.ctl restart far >/dev/null
until birdc -s 4.ctl show protocols far | grep -q Established; do sleep 0.2; done
seen+="; its second session: $(preserved 3 4)"
echo "$seen"
[ "$seen" = "started normally: none; started with -R: ipv4; its second session: none" ]
