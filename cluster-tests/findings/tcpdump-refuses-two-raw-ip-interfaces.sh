#!/bin/bash
# tcpdump 4.99.3 with libpcap 1.10.3: does it read a pcapng file with two interfaces of the same
# link type?
#
# Seen: not if that type is LINKTYPE_RAW (101). It reads one such interface, and two of
# LINKTYPE_LINUX_SLL (113), but calls the second raw interface different from the first:
#
#   tcpdump: pcap_loop: an interface has a type 101 different from the type of the first interface
#
# `ctl capture` writes LINKTYPE_LINUX_SLL for this reason.
#
# Needs Debian 12, python3 and root. Fails if the behaviour changes.
PACKAGES=(tcpdump=4.99.3-1 libpcap0.8=1.10.3-1)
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

# Reads a file with one UDP datagram, and with $2 interfaces of the link type $1.
read_file() {
    python3 - "$@" >file.pcapng <<'END'
import struct, sys

def block(kind, body):
    length = struct.pack("<I", len(body) + 12)
    sys.stdout.buffer.write(struct.pack("<I", kind) + length + body + length)

link_type, interfaces = map(int, sys.argv[1:])
packet = struct.pack("!BxHIBBxx", 0x45, 28, 0, 64, 17) + bytes([192, 0, 2, 1, 192, 0, 2, 2])
packet += struct.pack("!HHHxx", 1024, 1024, 8)
if link_type == 113:
    packet = struct.pack("!HH10xH", 0, 0xFFFE, 0x0800) + packet
block(0x0A0D0D0A, struct.pack("<IHHq", 0x1A2B3C4D, 1, 0, -1))
for _ in range(interfaces):
    block(1, struct.pack("<HxxI", link_type, 65535))
block(6, struct.pack("<12xII", len(packet), len(packet)) + packet)
END
    { tcpdump -Z root -t -n -r - <file.pcapng 2>&1 || true; } | grep -v '^reading from'
}
seen=$(read_file 101 1; read_file 113 2; read_file 101 2)
echo "$seen"
[ "$seen" = "IP 192.0.2.1.1024 > 192.0.2.2.1024: UDP, length 0
IP 192.0.2.1.1024 > 192.0.2.2.1024: UDP, length 0
tcpdump: pcap_loop: an interface has a type 101 different from the type of the first interface" ]
