#!/bin/bash
# FreeRADIUS 3.2.1 with cleanup_delay = 5: a client misses an answer, and half a second later sends
# the same datagram from the same port. Does the server answer from its cache of duplicates?
#
# Seen with 3.2.1: for an Access-Request it does. An Accounting-Request is forgotten as soon as it
# is answered, and its retransmission is booked as another record.
#
#   two identical datagrams are processed: Access-Request 1 time(s), Accounting-Request 2 time(s)
#
# No NAS can therefore promise that a Stop is booked once. Evergate makes every copy say the same.
#
# Needs Debian 12, python3 and root. Fails if the behaviour changes.
PACKAGES=(freeradius{,-common,-config,-utils}=3.2.1+dfsg-4+deb12u1 libfreeradius3=3.2.1+dfsg-4+deb12u1)
set -euo pipefail

# The packages are unpacked into a temporary folder, which private namespaces lay over /usr.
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
mount -t overlay -o "lowerdir=$WORK/root/usr:/usr" packages /usr
ip link set lo up

cat >radiusd.conf <<'END'
libdir = /usr/lib/freeradius
run_dir = ${confdir}
cleanup_delay = 5
client local {
    ipaddr = 127.0.0.1
    secret = secret
}
modules {
    detail {
        filename = ${confdir}/%{Packet-Type}
    }
}
server default {
    listen {
        type = auth
        ipaddr = *
        port = 1812
    }
    listen {
        type = acct
        ipaddr = *
        port = 1813
    }
    authorize {
        detail
        update control {
            Auth-Type := Accept
        }
    }
    accounting {
        detail
    }
}
END
freeradius -f -l stdout -d "$WORK" >log &
for _ in {1..300}; do grep -qs 'Ready to process' log && break; sleep 0.1; done

python3 - <<'END'
import hashlib, socket, time
client = socket.socket(type=socket.SOCK_DGRAM)
client.settimeout(10)
user, stop = b"\x01\x07carol", b"\x28\x06\0\0\0\x02\x2c\x037"
for code, port, attributes in (1, 1812, user), (4, 1813, user + stop):
    head = bytes([code, code, 0, 20 + len(attributes)])
    datagram = head + hashlib.md5(head + bytes(16) + attributes + b"secret").digest() + attributes
    for _ in range(2):
        client.sendto(datagram, ("127.0.0.1", port))
        client.recv(4096)
        time.sleep(0.5)
END
access=$(grep -c carol Access-Request) accounting=$(grep -c carol Accounting-Request)
echo "two identical datagrams are processed: Access-Request $access time(s), Accounting-Request $accounting time(s)"
[ "$access $accounting" = "1 2" ]
