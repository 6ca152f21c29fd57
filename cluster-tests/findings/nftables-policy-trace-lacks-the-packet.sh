#!/bin/bash
# A traced packet meets only the policy of a base chain: does the kernel's report on that verdict
# have the packet's headers?
#
# Seen with nftables 1.0.6 on Linux 7.3: it does not. The headers come in an earlier report of the
# type "rule", even from a chain without rules. The report on a rule
# that accepts has them. A reader that keeps only final verdicts thus loses the translated packet.
#
#   empty: rule with headers, policy without
#   ruled: rule with headers
#
# Needs Debian 12, Python 3 and root. Fails if the behaviour changes.
PACKAGES=(libnftables1=1.0.6-2+deb12u2 libnftnl11=1.2.4-2)
set -euo pipefail
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
mkdir -p "$work"/{debs/partial,root}
apt-get install -qq --download-only --reinstall --allow-downgrades --no-install-recommends \
    -o Dir::Cache::archives="$work/debs" -o APT::Sandbox::User=root "${PACKAGES[@]}" >/dev/null
for deb in "$work"/debs/*.deb; do dpkg-deb -x "$deb" "$work/root"; done
libraries=$(dirname "$(find "$work/root" -name libnftables.so.1)")

LD_LIBRARY_PATH=$libraries unshare --net python3 - <<'END'
import ctypes, fcntl, socket, struct

udp = socket.socket(type=socket.SOCK_DGRAM)
fcntl.ioctl(udp, 0x8914, struct.pack("16sH22x", b"lo", 1))  # SIOCSIFFLAGS: up
nft = ctypes.CDLL("libnftables.so.1")
nft.nft_ctx_new.restype = ctypes.c_void_p
assert 0 == nft.nft_run_cmd_from_buffer(ctypes.c_void_p(nft.nft_ctx_new(0)), b"""table ip t {
    chain start { type filter hook output priority 0; meta nftrace set 1; }
    chain empty { type filter hook output priority 1; }
    chain ruled { type filter hook output priority 2; accept; }
}""")
reports = socket.socket(socket.AF_NETLINK, socket.SOCK_RAW, 12)
reports.bind((0, 1 << 8))  # NFNLGRP_NFTRACE
reports.settimeout(5)
udp.bind(("127.0.0.1", 0))
udp.sendto(b"x", udp.getsockname())

CHAIN, TYPE, NETWORK_HEADER = 2, 4, 8
seen = {}
while "ruled" not in seen:
    rest, fields = reports.recv(4096)[20:], {}
    while rest:
        size, kind = struct.unpack_from("HH", rest)
        fields[kind & 0x3FFF], rest = rest[4:size], rest[(size + 3) & ~3 :]
    kind = {1: "policy", 2: "return", 3: "rule"}[fields[TYPE][3]]
    text = kind + (" with headers" if NETWORK_HEADER in fields else " without")
    seen.setdefault(fields[CHAIN][:-1].decode(), []).append(text)
for chain in "empty", "ruled":
    print(f"{chain}:", ", ".join(seen[chain]))
assert seen["empty"] == ["rule with headers", "policy without"]
assert seen["ruled"] == ["rule with headers"]
END
