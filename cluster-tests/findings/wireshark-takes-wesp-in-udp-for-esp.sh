#!/bin/bash
# Wireshark 4.0.17: does it decode Wrapped ESP (RFC 5840), which exists so that such programs can?
#
# Seen with 4.0.17: no. It knows IP protocol 141 by name and shows its payload as data. In UDP it
# takes the Protocol Identifier for an SPI, though SPIs below 256 are reserved, and the WESP header
# for a sequence number. Here both packets have the SPI 0x1001 and the sequence number 1:
#
#   raw:ip:data WESP (141)
#   raw:ip:udp:udpencap:esp 0x00000002 68423680 ESP (SPI=0x00000002)
#
# packaging/wireshark/wesp.lua is a dissector for this reason.
#
# Needs Debian 12, python3 and root. Fails if the behaviour changes.
PACKAGES=({tshark,wireshark-common,libwireshark16,libwireshark-data,libwiretap13,libwsutil14}=4.0.17-0+deb12u3)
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

# An echo request in ESP with AES-GMAC, wrapped: directly over IPv4, and in UDP.
python3 - >wesp.pcap <<'END'
import struct, sys

def ip(protocol, payload):
    ends = bytes([192, 0, 2, 1, 192, 0, 2, 2])
    return struct.pack("!BxHIBBxx", 0x45, 20 + len(payload), 0, 64, protocol) + ends + payload

inner = ip(1, bytes.fromhex("0800f7ff00000000"))
esp = struct.pack("!IIQ", 0x1001, 1, 1) + inner + bytes([1, 2, 2, 4]) + bytes(16)
wesp = bytes([4, 20, 16, 0]) + esp
udp = struct.pack("!HHHxxI", 4500, 4500, 12 + len(wesp), 2) + wesp
out = sys.stdout.buffer
out.write(struct.pack("<IHH8xII", 0xA1B2C3D4, 2, 4, 65535, 101))
for packet in ip(141, wesp), ip(17, udp):
    out.write(struct.pack("<8xII", len(packet), len(packet)) + packet)
END
seen=$(HOME=$WORK tshark -n -r wesp.pcap -T fields -e frame.protocols -e esp.spi -e esp.sequence \
    -e _ws.col.Info 2>/dev/null | tr -s '\t' ' ')
echo "$seen"
[ "$seen" = "raw:ip:data WESP (141)
raw:ip:udp:udpencap:esp 0x00000002 68423680 ESP (SPI=0x00000002)" ]
