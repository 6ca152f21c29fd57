#!/bin/bash
# FreeRADIUS 3.2.1 with its own modules preprocess and acct_unique: a session's records all have the
# same NAS-IP-Address, NAS-Identifier, NAS-Port and Acct-Session-Id, but come from two addresses. Do
# they belong to one session?
#
# Seen with 3.2.1: over IPv4 they do, over IPv6 they do not. There preprocess adds the source as
# NAS-IPv6-Address although the NAS is named already, and acct_unique prefers that attribute.
#
#   values of Acct-Unique-Session-Id: over IPv4 1, over IPv6 2, with a NAS-IPv6-Address of our own 1
#
# Evergate therefore gives each request a NAS address of the family that carries it.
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
for n in 1 2; do ip address add "192.0.2.$n" dev lo && ip address add "2001:db8::$n" dev lo nodad; done

cat >radiusd.conf <<'END'
libdir = /usr/lib/freeradius
run_dir = ${confdir}
client v4 {
    ipaddr = 192.0.2.0/24
    secret = secret
}
client v6 {
    ipv6addr = 2001:db8::/64
    secret = secret
}
modules {
    expr {
    }
    preprocess {
    }
    detail {
        filename = ${confdir}/detail
    }
}
instantiate {
    expr
}
policy {
    $INCLUDE root/etc/freeradius/3.0/policy.d/accounting
}
server default {
    listen {
        type = acct
        ipaddr = *
        port = 1813
    }
    listen {
        type = acct
        ipv6addr = ::
        port = 1813
    }
    preacct {
        preprocess
        acct_unique
    }
    accounting {
        detail
    }
}
END
freeradius -f -l stdout -d "$WORK" >log &
for _ in {1..300}; do grep -qs 'Ready to process' log && break; sleep 0.1; done

# Sends a record with these further attributes to each address, which here is also its source.
sessions() {
    : >detail
    for to in "$2" "$3"; do
        echo "Acct-Status-Type = Interim-Update, User-Name = carol, Acct-Session-Id = 7, NAS-Port = 7,
            NAS-Identifier = vpn, NAS-IP-Address = 198.51.100.1$1" | radclient -q "$to:1813" acct secret
    done
    grep Acct-Unique-Session-Id detail | sort -u | wc -l
}
v4=$(sessions '' 192.0.2.{1,2})
v6=$(sessions '' '[2001:db8::'{1,2}']')
own=$(sessions ', NAS-IPv6-Address = ::ffff:198.51.100.1' '[2001:db8::'{1,2}']')
echo "values of Acct-Unique-Session-Id: over IPv4 $v4, over IPv6 $v6, with a NAS-IPv6-Address of our own $own"
[ "$v4 $v6 $own" = "1 2 1" ]
