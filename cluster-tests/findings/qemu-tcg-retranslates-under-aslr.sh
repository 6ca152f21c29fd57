#!/bin/bash
# QEMU 7.2 without KVM, Linux 6.1 as guest: is a program translated once, or on every start?
#
# Seen with 7.2.22: on every start, as long as the guest randomises virtual addresses, although the
# program's pages stay in the page cache at the same physical addresses.
#
#   blocks translated for a boot and 100 starts: 311975, with norandmaps 80739
#
# `cargo xtask guest` boots with `norandmaps` for this reason: drills start many short processes.
#
# Needs Debian 12 on x86-64, cpio and root. Fails if the behaviour changes.
PACKAGES=(qemu-system-x86=1:7.2+dfsg-7+deb12u18+b3 busybox=1:1.35.0-4+deb12u1+b1
    linux-image-6.1.0-59-cloud-amd64=6.1.195-1)
set -euo pipefail

# The packages are unpacked into a temporary folder, which private namespaces lay over /usr.
if [ -z "${WORK:-}" ]; then
    WORK=$(mktemp -d)
    trap 'rm -rf "$WORK"' EXIT
    mkdir -p "$WORK"/{debs/partial,root}
    apt-get install -qq --download-only --reinstall --allow-downgrades --no-install-recommends \
        -o Dir::Cache::archives="$WORK/debs" -o APT::Sandbox::User=root "${PACKAGES[@]}" >/dev/null
    for deb in "$WORK"/debs/*.deb; do dpkg-deb -x "$deb" "$WORK/root"; done
    WORK=$WORK timeout 300 unshare --net --pid --kill-child --mount-proc bash "$0"
    exit
fi
cd "$WORK"
mount -t overlay -o "lowerdir=$WORK/root/usr:/usr" packages /usr

# Debian's busybox is position independent, and linked dynamically.
install -D root/bin/busybox guest/bin/busybox
for library in $(ldd guest/bin/busybox | grep -o '/[^ ]*'); do install -D "$library" "guest$library"; done
cat >guest/init <<'END'
#!/bin/busybox sh
for n in $(/bin/busybox seq 100); do /bin/busybox true; done
echo finished
/bin/busybox sleep 300
END
chmod +x guest/init
(cd guest && find . | cpio -o -H newc --quiet) >initrd

# Boots with these kernel arguments, and prints how many blocks QEMU has translated by the end.
blocks() {
    : >console
    {
        for _ in {1..600}; do grep -q finished console && echo 'info jit' && break; sleep 0.2; done
        echo quit
    } | qemu-system-x86_64 -accel tcg -m 256 -nodefaults -display none -monitor stdio \
        -serial file:console -kernel root/boot/vmlinuz-* -initrd initrd \
        -append "console=ttyS0 quiet $*" | awk '/^TB count/ { print $3 + 0 }'
}
random=$(blocks) fixed=$(blocks norandmaps)
echo "blocks translated for a boot and 100 starts: $random, with norandmaps $fixed"
[ "$random" -gt $((2 * fixed)) ] && [ "$fixed" -gt 0 ]
