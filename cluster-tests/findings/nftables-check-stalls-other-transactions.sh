#!/bin/bash
# nft --check, which changes nothing: does it hold up programs that do change rules?
#
# Seen with nftables 1.0.6 on Linux 7.3: it does. The kernel checks a batch by carrying it out and
# aborting it. An abort waits for an RCU grace period, and keeps the lock of the network namespace
# meanwhile. A check thus costs far more than the change itself, and any other change waits for it.
#
#   medians in ms: a change 0.12, a check 8.0, a change during a check 14.5
#
# A refresh of Evergate's dead-man switch and the fencer's fence wait in the same way, for a check
# and for any transaction that fails.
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

# The library is what the program nft calls. Using it directly leaves out the time to start one.
LD_LIBRARY_PATH=$libraries timeout 60 unshare --net python3 - <<'END'
import ctypes, statistics, threading, time

nft = ctypes.CDLL("libnftables.so.1")
nft.nft_ctx_new.restype = ctypes.c_void_p

def context(only_checks):
    made = ctypes.c_void_p(nft.nft_ctx_new(0))
    nft.nft_ctx_set_dry_run(made, only_checks)
    return made

def milliseconds(of, command):
    start = time.perf_counter()
    assert nft.nft_run_cmd_from_buffer(of, command.encode()) == 0
    return (time.perf_counter() - start) * 1000

def add(of, number):
    return milliseconds(of, f"add element inet t s {{ 192.0.2.{number} }}")

changer, checker = context(False), context(True)
milliseconds(changer, "table inet t { set s { type ipv4_addr; }; }")
change = statistics.median(add(changer, n) for n in range(50))
check = statistics.median(add(checker, n) for n in range(50, 100))
beside = []
for n in range(100, 150):
    other = threading.Thread(target=add, args=(checker, 255))
    other.start()
    time.sleep(0.001)
    beside.append(add(changer, n))
    other.join()
beside = statistics.median(beside)
print(f"medians in ms: a change {change:.2f}, a check {check:.1f},",
      f"a change during a check {beside:.1f}")
assert check > 10 * change and beside > 5 * change
END
