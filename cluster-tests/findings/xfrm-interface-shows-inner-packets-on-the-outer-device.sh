#!/bin/bash
# A packet is routed into an XFRM interface. Does nftables see it only with that interface, as it
# does with WireGuard's or a TUN device, and afterwards only as ESP?
#
# Seen with Linux 6.1.195 and nftables 1.0.6: no. The postrouting hook gets the inner packet a
# second time, still in the clear, with the outer device as its output device. `rt ipsec exists`
# tells that pass from a packet that really leaves in the clear. A rule against leaks of the form
# "to the remote network, and not by the tunnel's interface: drop" thus drops all of the tunnel's
# traffic.
#
#   of 3 pings: tunnel 3, outer 3, outer_ipsec 3, sealed 3; with the rule against leaks: sealed 0
#
# Evergate's shield accepts packets with `rt ipsec exists` for this reason.
#
# Needs Debian 12 on x86-64, cpio, kmod and root. Fails if the behaviour changes.
PACKAGES=(qemu-system-x86=1:7.2+dfsg-7+deb12u18+b3 busybox=1:1.35.0-4+deb12u1+b1
    linux-image-6.1.0-59-cloud-amd64=6.1.195-1 nftables=1.0.6-2+deb12u2
    libnftables1=1.0.6-2+deb12u2 iproute2=6.1.0-3)
set -euo pipefail

# The packages are unpacked into a temporary folder, which private namespaces lay over /usr.
if [ -z "${WORK:-}" ]; then
    WORK=$(mktemp -d)
    trap 'rm -rf "$WORK"' EXIT
    mkdir -p "$WORK"/{debs/partial,root}
    apt-get install -qq --download-only --reinstall --allow-downgrades --no-install-recommends \
        -o Dir::Cache::archives="$WORK/debs" -o APT::Sandbox::User=root "${PACKAGES[@]}" >/dev/null
    for deb in "$WORK"/debs/*.deb; do dpkg-deb -x "$deb" "$WORK/root"; done
    WORK=$WORK timeout 600 unshare --net --pid --kill-child --mount-proc bash "$0"
    exit
fi
cd "$WORK"
mount -t overlay -o "lowerdir=$WORK/root/usr:/usr" packages /usr

for program in root/bin/busybox root/bin/ip root/usr/sbin/nft; do
    install -D "$program" "guest/bin/${program##*/}"
    for library in $(ldd "$program" | grep -o '/[^ ]*'); do install -D "$library" "guest$library"; done
done
version=$(ls root/lib/modules)
/sbin/depmod -b root "$version"
/sbin/modprobe -d root -S "$version" -a --show-depends \
    crc32c_generic veth nf_tables nft_objref xfrm_user xfrm_interface esp4 authenc echainiv crypto_null |
    awk '$1 == "insmod" && !seen[$2]++ { print $2 }' | nl -nrz -w2 |
    while read -r n module; do install -D "$module" "guest/modules/$n.ko"; done

cat >guest/init <<'END'
#!/bin/busybox sh
# Modules for features that the emulated CPU lacks do not load.
for module in /modules/*; do /bin/busybox insmod "$module" 2>/failed; done
/bin/ip -batch - <<'IP'
link add outer type veth peer name far
link add tunnel type xfrm dev outer if_id 7
link set outer up
link set far up
link set tunnel up
address add 192.0.2.1/24 dev outer
address add 10.1.0.1/32 dev tunnel
route add 10.2.0.0/24 dev tunnel
xfrm state add src 192.0.2.1 dst 192.0.2.2 proto esp spi 256 mode tunnel if_id 7 enc cipher_null "" auth digest_null ""
xfrm policy add dir out if_id 7 tmpl src 192.0.2.1 dst 192.0.2.2 proto esp mode tunnel
IP
/bin/nft 'table ip t { counter tunnel {}; counter outer {}; counter outer_ipsec {}; counter sealed {};
    chain c { type filter hook postrouting priority 0;
        ip daddr 10.2.0.1 oifname "tunnel" counter name "tunnel";
        ip daddr 10.2.0.1 oifname "outer" counter name "outer";
        ip daddr 10.2.0.1 oifname "outer" rt ipsec exists counter name "outer_ipsec";
        ip protocol 50 counter name "sealed"; }; }'
count() {
    /bin/busybox ping -c 3 -i 0.2 -W 1 10.2.0.1 >/pings
    for name in "$@"; do
        /bin/nft reset counter ip t "$name" | /bin/busybox awk -v n="$name" '/packets/ { print "seen", n, $2 }'
    done
}
count tunnel outer outer_ipsec sealed
/bin/nft 'add rule ip t c ip daddr 10.2.0.0/24 oifname != "tunnel" drop'
count sealed
/bin/busybox reboot -f
END
chmod +x guest/init
(cd guest && find . | cpio -o -H newc --quiet) >initrd
qemu-system-x86_64 -accel tcg -m 256 -nodefaults -display none -no-reboot -serial file:console \
    -kernel root/boot/vmlinuz-* -initrd initrd -append "console=ttyS0 quiet panic=-1"

seen=$(tr -d '\r' <console | awk '$1 == "seen" { printf "%s%s %s", glue, $2, $3
    glue = ++n == 4 ? "; with the rule against leaks: " : ", " }')
echo "of 3 pings: $seen"
[ "$seen" = "tunnel 3, outer 3, outer_ipsec 3, sealed 3; with the rule against leaks: sealed 0" ] ||
    { cat console; exit 1; }
