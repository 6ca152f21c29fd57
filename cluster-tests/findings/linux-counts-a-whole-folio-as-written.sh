#!/bin/bash
# Linux with ext4: does `write_bytes` in /proc/PID/io tell how much a process sends to the disk when
# it overwrites 100 bytes of a cached file?
#
# Guess: yes, one block of 4 kB, as with Linux 6.1.
#
# Seen with 7.2.12: no. The process is charged for the whole large folio that it has made dirty,
# here a file of 512 kB that was written in one call. The disk still gets one block, and the inode.
#
#   6.1.0-59-cloud-amd64: write_bytes 8192, the disk 8192
#   7.2.12+deb13-cloud-amd64: write_bytes 528384, the disk 8192
#
# The row of `cargo xtask measure table` on a member's writes uses this counter.
#
# Needs Debian 12 on x86-64, cpio, e2fsprogs and root. Fails if the behaviour changes.
OLD=6.1.0-59-cloud-amd64 NEW=7.2.12+deb13-cloud-amd64
PACKAGES=(qemu-system-x86=1:7.2+dfsg-7+deb12u18+b3 busybox=1:1.35.0-4+deb12u1+b1)
KERNELS=("linux-image-$OLD=6.1.195-1" "linux-binary-$NEW=7.2.12-1~bpo13+1")
set -euo pipefail

# The packages are unpacked into a temporary folder, which private namespaces lay over /usr.
if [ -z "${WORK:-}" ]; then
    WORK=$(mktemp -d)
    trap 'rm -rf "$WORK"' EXIT
    mkdir -p "$WORK"/{debs/partial,lists/partial,root}
    apt-get install -qq --download-only --reinstall --allow-downgrades --no-install-recommends \
        -o Dir::Cache::archives="$WORK/debs" -o APT::Sandbox::User=root "${PACKAGES[@]}" >/dev/null
    mirror=$(awk '/^URIs:/ { print $2; exit }' /etc/apt/sources.list.d/debian.sources)
    keys=/usr/share/keyrings/debian-archive-keyring.gpg
    echo "deb [signed-by=$keys] $mirror trixie-backports main" >"$WORK/sources.list"
    # Keep the machine's settings, but not its hooks, which clean its own cache.
    printf '#clear APT::Update::%s;\n' Pre-Invoke Post-Invoke{,-Success} >"$WORK/apt.conf"
    apt=(apt-get -qq -c "$WORK/apt.conf" -o APT::Sandbox::User=root -o Dir::Cache="$WORK"
        -o Dir::State::lists="$WORK/lists" -o Dir::Etc::sourcelist="$WORK/sources.list")
    "${apt[@]}" update
    (cd "$WORK/debs" && "${apt[@]}" download "${KERNELS[@]}")
    for deb in "$WORK"/debs/*.deb; do dpkg-deb -x "$deb" "$WORK/root"; done
    WORK=$WORK timeout 300 unshare --net --pid --kill-child --mount-proc bash "$0"
    exit
fi
cd "$WORK"
mount -t overlay -o "lowerdir=$WORK/root/usr:/usr" packages /usr

install -D root/bin/busybox guest/bin/busybox
for library in $(ldd guest/bin/busybox | grep -o '/[^ ]*'); do install -D "$library" "guest$library"; done
cat >guest/init <<'END'
#!/bin/busybox sh
/bin/busybox --install /bin
mkdir -p /proc /dev /mnt
mount -t proc proc /proc
mount -t devtmpfs dev /dev
for _ in $(seq 100); do [ -e /dev/nvme0n1 ] || sleep 0.1; done
mount -t ext4 /dev/nvme0n1 /mnt
# The counters of a child are added to those of the shell when the child ends.
counted() { awk '/^write_bytes/ { print $2 }' /proc/$$/io; }
written() { awk '$3 == "nvme0n1" { print $10 * 512 }' /proc/diskstats; }
dd if=/dev/zero of=/mnt/file bs=512k count=1
sync
a=$(counted) b=$(written)
dd if=/dev/zero of=/mnt/file bs=100 count=1 seek=50 conv=notrunc,fsync
echo "result $(($(counted) - a)) $(($(written) - b))"
poweroff -f
END
chmod +x guest/init
(cd guest && find . | cpio -o -H newc --quiet) >initrd

# Boots a kernel, and prints the bytes that the process and the disk have counted.
bytes() {
    mke2fs -qF -t ext4 -b 4096 -O ^has_journal disk 64M >/dev/null
    qemu-system-x86_64 -accel tcg -m 512 -nodefaults -display none -no-reboot -serial stdio \
        -drive file=disk,format=raw,if=none,id=disk -device nvme,drive=disk,serial=1 \
        -kernel "$(find root -path "*$1*" -name 'vmlinuz*' -type f)" -initrd initrd \
        -append "console=ttyS0 quiet panic=-1" </dev/null | awk '/^result/ { print $2, $3 + 0 }'
}
read -r old_counted old_written < <(bytes $OLD)
read -r new_counted new_written < <(bytes $NEW)
echo "$OLD: write_bytes $old_counted, the disk $old_written"
echo "$NEW: write_bytes $new_counted, the disk $new_written"
[ "$old_counted" -le 8192 ] && [ "$new_written" -le 8192 ] && [ "$new_counted" -ge 524288 ]
