#!/bin/bash
# strongSwan 5.9.8: does it accept a certificate for vpn.example.org from a CA with name constraints
# (RFC 5280 §4.2.1.10) that permit this name? OpenSSL accepts all three chains below.
#
# Seen: only a CA with a single DNS subtree works. With two, the name must be within both. A CA that
# also has a subtree of IP addresses cannot be loaded at all:
#
#   one domain: trusted
#   two domains: does not match permitted name constraint
#   a domain and an address: parsing CA certificate
#
# The CA that Evergate makes for users therefore has one DNS subtree, and no other.
#
# Needs Debian 12 and root. Fails if the behaviour changes.
PACKAGES=({strongswan-pki,libstrongswan,libstrongswan-standard-plugins}=5.9.8-5+deb12u5)
set -euo pipefail

WORK=$(mktemp -d)
trap 'rm -rf "$WORK"' EXIT
cd "$WORK"
mkdir root
apt-get download -qq -o APT::Sandbox::User=root "${PACKAGES[@]}"
for deb in *.deb; do dpkg-deb -x "$deb" root; done
echo 'pki { load = pem x509 pkcs1 openssl constraints }' >strongswan.conf
pki() {
    STRONGSWAN_CONF=$WORK/strongswan.conf LD_LIBRARY_PATH=$WORK/root/usr/lib/ipsec \
        unshare --mount sh -c 'mount -t overlay overlay -o lowerdir=root/usr/lib:/usr/lib /usr/lib &&
            exec root/usr/bin/pki "$@"' pki "$@"
}

certify() { openssl req -x509 -newkey rsa:2048 -noenc -days 1 "$@" 2>/dev/null; }
try() {
    certify -subj /CN=CA -keyout ca.key -out ca.pem -addext "nameConstraints=critical,$2"
    certify -subj /CN=vpn.example.org -keyout vpn.key -out vpn.pem -CA ca.pem -CAkey ca.key \
        -addext basicConstraints=CA:FALSE -addext subjectAltName=DNS:vpn.example.org
    openssl verify -CAfile ca.pem vpn.pem >/dev/null
    pki --verify --in vpn.pem --cacert ca.pem >said 2>&1 || true
    echo "$1: $(grep -oE -m1 'does not match permitted name constraint|parsing CA certificate|certificate trusted' said |
        sed 's/certificate trusted/trusted/')"
}
seen=$(
    try 'one domain' 'permitted;DNS:example.org'
    try 'two domains' 'permitted;DNS:example.org,permitted;DNS:example.net'
    try 'a domain and an address' 'permitted;DNS:example.org,permitted;IP:192.0.2.2/255.255.255.255'
)
echo "$seen"
[ "$seen" = "one domain: trusted
two domains: does not match permitted name constraint
a domain and an address: parsing CA certificate" ]
