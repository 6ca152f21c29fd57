#!/bin/bash
# A device that is up has routes without a source address, and then gets and loses an address of
# each family, as a tunnel device does with a client's virtual addresses. Do the routes stay, or
# does a listener on rtnetlink at least hear that they go?
#
# Seen with Linux 6.1.195 and iproute2 6.1.0, on an XFRM interface: the IPv6 route stays. The IPv4
# route goes with the device's last IPv4 address, although it was added before that address and does
# not name it. `ip monitor` reports the removal of the address, but not that of the route.
#
#   routes left: IPv4 0, IPv6 1; removals reported: address 1, route 0
#
# Evergate therefore lists and applies its routes again after it has released an address.
#
# Needs Debian 12 on x86-64, cpio, kmod and root. Fails if the behaviour changes.
PACKAGES=(qemu-system-x86=1:7.2+dfsg-7+deb12u18+b3 busybox=1:1.35.0-4+deb12u1+b1
    linux-image-6.1.0-59-cloud-amd64=6.1.195-1 iproute2=6.1.0-3)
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

for program in root/bin/busybox root/bin/ip; do
    install -D "$program" "guest/bin/${program##*/}"
    for library in $(ldd "$program" | grep -o '/[^ ]*'); do install -D "$library" "guest$library"; done
done
version=$(ls root/lib/modules)
/sbin/depmod -b root "$version"
/sbin/modprobe -d root -S "$version" --show-depends xfrm_interface |
    awk '$1 == "insmod" { print $2 }' | nl -nrz -w2 |
    while read -r n module; do install -D "$module" "guest/modules/$n.ko"; done

cat >guest/init <<'END'
#!/bin/busybox sh
for module in /modules/*; do /bin/busybox insmod "$module"; done
/bin/busybox mkdir -p /dev
/bin/busybox mknod /dev/null c 1 3
/bin/ip monitor address route >/heard &
# Changes a route until the monitor reports it. Reports keep their order.
heard() {
    for _ in $(/bin/busybox seq 100); do
        /bin/ip route add blackhole "$1" && /bin/ip route del blackhole "$1"
        /bin/busybox grep -q "$1" /heard && return
        /bin/busybox sleep 0.1
    done
}
heard 198.51.100.1
/bin/ip -batch - <<'IP'
link add tunnel type xfrm dev lo if_id 7
link set tunnel up
route add 10.2.0.0/16 dev tunnel
route add fd02::/64 dev tunnel
address add 10.9.0.1/32 dev tunnel
address add fd09::1/128 dev tunnel nodad
address del 10.9.0.1/32 dev tunnel
address del fd09::1/128 dev tunnel
IP
heard 198.51.100.2
count() { /bin/busybox grep -c "$@"; }
echo "routes left: IPv4 $(/bin/ip -4 route | count 10.2.0.0), IPv6 $(/bin/ip -6 route | count fd02::);" \
    "removals reported: address $(count '^Deleted.*inet 10.9.0.1' /heard)," \
    "route $(count '^Deleted 10.2.0.0' /heard)"
/bin/busybox reboot -f
END
chmod +x guest/init
(cd guest && find . | cpio -o -H newc --quiet) >initrd
qemu-system-x86_64 -accel tcg -m 256 -nodefaults -display none -no-reboot -serial file:console \
    -kernel root/boot/vmlinuz-* -initrd initrd -append "console=ttyS0 quiet panic=-1"

seen=$(tr -d '\r' <console | grep -o 'routes left.*' || true)
echo "$seen"
[ "$seen" = "routes left: IPv4 0, IPv6 1; removals reported: address 1, route 0" ] ||
    { cat console; exit 1; }
