#!/bin/bash
# Libreswan 4.10: what does a connection get that sets none of ppk, vti-routing and leftsendcert?
#
# Guess: the defaults that its ipsec.conf(5) gives, which are yes, yes and sendifasked.
#
# Seen with Debian 12's package: pluto has none of the three. An importer that follows the manual
# page would add routes to a VTI device, and withhold the certificate from peers that do not ask.
#
#   ppk: the manual says yes, pluto has no PPK_ALLOW
#   vti-routing: the manual says yes, pluto has vti-routing:no
#   leftsendcert: the manual says sendifasked, pluto has always
#
# Needs Debian 12 on x86-64 and root. Fails if the behaviour changes.
SUITE=bookworm
PACKAGES=(libreswan=4.10-2+deb12u1)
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
        -o Dir::Etc::sourcelist="$WORK/sources.list" -o Dir::Etc::sourceparts="$WORK/empty")
    "${apt[@]}" update --error-on=any
    "${apt[@]}" install --download-only --no-install-recommends "${PACKAGES[@]}" dash >/dev/null
    for deb in "$WORK"/cache/archives/*.deb; do dpkg-deb -x "$deb" "$WORK/root"; done
    FINDING_WORK=$WORK timeout -s KILL 60 unshare --net --pid --kill-child --mount-proc bash "$0"
    exit
fi
cd "$FINDING_WORK/root"
mkdir -p dev proc run/pluto nss
touch dev/{null,urandom} secrets log
for device in null urandom; do mount --bind "/dev/$device" "dev/$device"; done
mount -t proc proc proc

printf 'config setup\n dnssec-enable=no\n' >conf
for conn in default ppk=yes vti-routing=yes leftsendcert={always,sendifasked}; do
    printf 'conn %s\n auto=add\n authby=secret\n left=192.0.2.1\n right=192.0.2.2\n' "${conn/=/-}"
    [ "$conn" = default ] || echo " $conn"
done >>conf
chroot . certutil -N -d sql:/nss --empty-password
chroot . /usr/libexec/ipsec/pluto --nofork --logfile /log --config /conf --secretsfile /secrets \
    --nssdir /nss 2>errors &
for _ in {1..200}; do grep -q 'loading secrets' log && break; sleep 0.1; done
chroot . /usr/libexec/ipsec/whack --status >status

fail() { cat errors log status; echo "changed: $*"; exit 1; }
has() { grep -q "\"$1\":.*$2" status; }
ends() { grep -m1 -oP "\"$1\": \K[^;]*" status; }
zcat usr/share/man/man5/ipsec.conf.5.gz | sed 's/\\f[BIR]//g; s/\\[&]\?//g' >manual
says() { sed -n "/^$1\$/,/^\.RE/p" manual | tr '\n' ' ' | grep -q "$2" || fail "the manual on $1"; }

says ppk 'yes (the default)'
has ppk-yes PPK_ALLOW && ! has default PPK_ALLOW || fail ppk
echo 'ppk: the manual says yes, pluto has no PPK_ALLOW'
says vti-routing 'yes (the default)'
has vti-routing-yes vti-routing:yes && has default vti-routing:no || fail vti-routing
echo 'vti-routing: the manual says yes, pluto has vti-routing:no'
says leftsendcert 'default .* is sendifasked'
[[ $(ends default) = "$(ends leftsendcert-always)" && $(ends default) != "$(ends leftsendcert-sendifasked)" ]] ||
    fail leftsendcert
echo 'leftsendcert: the manual says sendifasked, pluto has always'
