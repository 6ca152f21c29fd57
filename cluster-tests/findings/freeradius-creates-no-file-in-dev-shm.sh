#!/bin/bash
# FreeRADIUS 3.2.1 with its module detail: does it create its file in any writable directory?
#
# Seen with 3.2.1: not below /dev/shm. It fails with "No such file or directory" and leaves the
# request unanswered. The same directory works under a name that does not begin with /dev/.
#
#   records booked: in /dev/shm 0, in the same directory by a symbolic link 1
#
# The drills keep their files there, and so name the detail log through /proc/self/root.
#
# Needs Debian 12 and root. Fails if the behaviour changes.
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
mount -t tmpfs memory /dev/shm
ln -s /dev/shm link

cat >radiusd.conf <<'END'
libdir = /usr/lib/freeradius
run_dir = ${confdir}
client local {
    ipaddr = 127.0.0.1
    secret = secret
}
modules {
    detail direct {
        filename = /dev/shm/direct
    }
    detail linked {
        filename = ${confdir}/link/linked
    }
}
server default {
    listen {
        type = acct
        ipaddr = *
        port = 1813
    }
    accounting {
        linked
        direct
    }
}
END
freeradius -f -l stdout -d "$WORK" >log &
for _ in {1..300}; do grep -qs 'Ready to process' log && break; sleep 0.1; done

echo 'Acct-Status-Type = Start, User-Name = carol' | radclient -q -r 1 -t 3 127.0.0.1 acct secret || true
booked() { grep -s carol "/dev/shm/$1" | grep -c . || true; }
echo "records booked: in /dev/shm $(booked direct), in the same directory by a symbolic link $(booked linked)"
[ "$(booked direct) $(booked linked)" = "0 1" ] && grep -q 'No such file or directory' log
