#!/bin/bash
# iproute2 6.1.0: does `ip route flush` of a large table end with success, however long it takes? On
# a busy host it can take long. The script suspends the program for 31 s to have the same effect.
#
# Seen: the program has a time limit of 30 s, which ip-route(8) does not mention. It completes its
# pass over the table first, and then reports a failure with a number of remaining entries, although
# the table is empty:
#
#   *** Flush not completed after 31 seconds, N entries remain ***
#   exit status: 1
#   routes in the table: 0
#
# Evergate's drill with a flood of BGP routes therefore deletes the routes in a batch.
#
# Needs Debian 12 and root. Fails if the behaviour changes.
PACKAGES=(iproute2=6.1.0-3)
set -euo pipefail

# The package is unpacked into a temporary folder, and runs in private namespaces.
if [ -z "${WORK:-}" ]; then
    WORK=$(mktemp -d)
    trap 'rm -rf "$WORK"' EXIT
    mkdir -p "$WORK"/{debs/partial,root}
    apt-get install -qq --download-only --reinstall --allow-downgrades --no-install-recommends \
        -o Dir::Cache::archives="$WORK/debs" -o APT::Sandbox::User=root "${PACKAGES[@]}" >/dev/null
    for deb in "$WORK"/debs/*.deb; do dpkg-deb -x "$deb" "$WORK/root"; done
    WORK=$WORK timeout 120 unshare --net --pid --kill-child --mount-proc bash "$0"
    exit
fi
cd "$WORK"
PATH=$WORK/root/bin:$PATH
ip link set lo up
for ((i = 0; i < 65536; i++)); do
    echo "route add 100.64.$((i / 256)).$((i % 256)) dev lo table 100"
done | ip -batch -
ip rule add table 100

ip route flush table 100 >said 2>&1 &
flush=$!
# The flush has begun when the first route is gone.
for _ in {1..1000}; do ip route get 100.64.0.0 &>/dev/null || break; done
kill -STOP $flush
sleep 31
kill -CONT $flush
status=0
wait $flush || status=$?

seen="$(sed -E '/^$/d; s/3[0-9] seconds, [0-9]+/31 seconds, N/' said)
exit status: $status
routes in the table: $(ip route show table 100 | wc -l)"
echo "$seen"
[ "$seen" = "*** Flush not completed after 31 seconds, N entries remain ***
exit status: 1
routes in the table: 0" ]
