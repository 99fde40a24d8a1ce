#!/usr/bin/env bash
# A throw-away virtual machine with a kernel of its own and one real cgroup2 tree, up and gone in a few seconds, without KVM.
#
#   scripts/vm.sh setup [systemd]                fetch what is needed: qemu, busybox, two kernels of Debian (never installed); also a small
#                                                Debian with systemd, for `-s`
#   scripts/vm.sh setup arm64                    fetch qemu, kernel 6.12 and a small Debian for `-a`
#   scripts/vm.sh run [OPTIONS] -- PROGRAM ARG...  run PROGRAM in it as root, print what it prints, exit as it exits
#     -k 6.1|6.12    which kernel: Landlock's interface is at version 2 in the one and 6 in the other (default 6.12)
#     -p PATH        also pack this file or folder, at the same path; a program with the libraries that it needs; may be repeated
#     -e NAME=VALUE  a variable for PROGRAM; may be repeated
#     -m MIB         memory (default 1024)
#     -t SECONDS     how long it may take (default 300; then exit code 124)
#     -q MIB         with project quotas: ext4 of this size at /quotas, and XFS at /quotas-xfs
#     -s             in a Debian that systemd has started, with dpkg (kernel 6.12 only)
#     -a             on arm64, with Debian's shell, core utilities and Python (kernel 6.12 only); PROGRAM is a script or built for arm64
#     -n TAP         with -a: connect the guest's eth0 to this tap device
#   scripts/vm.sh unpack ARCH DIR PACKAGE...     unpack Debian's packages for ARCH into DIR, without their dependencies
#
# All of it lives in memory: the guest's root is an initramfs of what was packed. The emulation runs compiled code at half speed or
# so, and starts processes fifty times slower: good for finding out what is right, never how fast it is.

set -euo pipefail

readonly HOME_DIR=${NARUN_VM_DIR:-${XDG_CACHE_HOME:-$HOME/.cache}/narun-vm}
# What Debian calls the kernels, and the modules without which they cannot say anything to the outside.
declare -rA PACKAGES=([6.1]=linux-image-6.1 [6.12]=linux-image-6.12)
declare -rA METAPACKAGES=([6.1]=linux-image-cloud-amd64 [6.12]=linux-image-6.12-cloud-amd64)
declare -rA MODULES=(
    [6.1]="virtio_ring virtio virtio_pci_legacy_dev virtio_pci_modern_dev virtio_pci virtio_console"
    [6.12]=""
)
# For file systems in files, with quotas.
readonly QUOTA_MODULES="loop quota_tree quota_v2 libcrc32c xfs"
# The arm64 kernel's modules for its output and its network.
readonly ARM64_MODULES="failover net_failover virtio_net"
# The programs that the tests run.
readonly ARM64_PACKAGES=bash,busybox-static,coreutils,dash,libc-bin,libgcc-s1,python3,util-linux
# The guest ended without a word.
readonly EXIT_SILENT=125

fail() {
    echo "vm.sh: $*" >&2
    exit 2
}

usage() {
    sed -n '2,/^$/s/^# \{0,1\}//p' "$0"
}

# setup

setup() {
    export DEBIAN_FRONTEND=noninteractive
    mkdir -p "$HOME_DIR/packages"
    apt-get update -qq
    if [[ ${1-} == arm64 ]]; then
        apt-get install -y -qq --no-install-recommends qemu-system-arm cpio mmdebstrap >/dev/null
        fetch_arm64
        return
    fi
    # Kernels of later releases stand among the backports of security.
    apt-get install -y -qq --no-install-recommends qemu-system-x86 cpio xfsprogs zstd >/dev/null
    (cd "$HOME_DIR/packages" && apt-get download -qq busybox-static 2>/dev/null)
    dpkg-deb -x "$HOME_DIR"/packages/busybox-static_*.deb "$HOME_DIR/busybox"
    local kernel
    for kernel in "${!PACKAGES[@]}"; do
        fetch_kernel "$kernel"
    done
    [[ ${1-} == systemd ]] || return 0
    fetch_debian
}

# A Debian of this host's release with little more than systemd, dpkg, sshd and sudo, as an initramfs.
fetch_debian() {
    local root=$HOME_DIR/systemd release
    [[ -s $root.cpio ]] && return
    apt-get install -y -qq --no-install-recommends mmdebstrap >/dev/null
    release=$(. /etc/os-release && echo "$VERSION_CODENAME")
    rm -rf "$root"
    mmdebstrap --quiet --mode=root --variant=essential --include=systemd-sysv,openssh-server,sudo \
        --dpkgopt='path-exclude=/usr/share/doc/*' --dpkgopt='path-exclude=/usr/share/locale/*' "$release" "$root" >/dev/null
    (cd "$root" && find . -print0 | cpio --null -o -H newc --quiet) >"$root.new"
    mv "$root.new" "$root.cpio"
    echo "Debian $release: $(du -m "$root.cpio" | cut -f1) MB"
    rm -rf "$root"
}

# apt_for ARCH TOOL ARG...: runs an apt tool with package lists of its own, so that this host needs no foreign architecture.
apt_for() {
    local state=$HOME_DIR/apt-$1 tool=$2
    local options=(-o "APT::Architecture=$1" -o "APT::Architectures=$1" -o "Dir::State::Lists=$state/lists"
        -o "Dir::Cache=$state" -o Dir::State::Status=/dev/null -o APT::Sandbox::User=root)
    shift 2
    if [[ ! -e $state/updated ]]; then
        mkdir -p "$state/lists/partial"
        apt-get "${options[@]}" update -qq >&2
        touch "$state/updated"
    fi
    "$tool" "${options[@]}" "$@"
}

unpack() {
    local architecture=$1 into=$2 downloads package
    shift 2
    mkdir -p "$into"
    downloads=$(mktemp -d -p "$into")
    (cd "$downloads" && apt_for "$architecture" apt-get download -qq "$@")
    for package in "$downloads"/*.deb; do
        dpkg-deb -x "$package" "$into"
    done
    rm -r "$downloads"
}

# The kernel, and a Debian whose packages are only unpacked: their scripts could not run on this host.
fetch_arm64() {
    local home=$HOME_DIR/arm64 root=$HOME_DIR/arm64/root package release folder
    [[ -s $home/debian.cpio ]] && return
    rm -rf "$home"
    package=$(apt_for arm64 apt-cache depends linux-image-6.12-cloud-arm64 | awk '$1 == "Depends:" { print $2; exit }')
    unpack arm64 "$home" "$package"
    cp "$home"/boot/vmlinuz-* "$home/vmlinux"
    release=$(. /etc/os-release && echo "$VERSION_CODENAME")
    mmdebstrap --quiet --mode=root --variant=extract --architectures=arm64 --include="$ARM64_PACKAGES" "$release" "$root" >/dev/null
    rm -rf "$root"/usr/share/{doc,info,locale,man} "$root"/usr/lib/*/gconv "$root"/var/{cache,lib}/apt "${root:?}/dev"
    for folder in bin sbin lib; do
        [[ -d $root/$folder && ! -L $root/$folder ]] || continue
        cp -a "$root/$folder" "$root/usr/"
        rm -r "${root:?}/$folder"
        ln -s "usr/$folder" "$root/$folder"
    done
    (cd "$root" && find . -print0 | cpio --null -o -H newc --quiet) >"$home/new.cpio"
    mv "$home/new.cpio" "$home/debian.cpio"
    echo "Debian $release for arm64: $(du -m "$home/debian.cpio" | cut -f1) MB"
    rm -rf "$root"
}

fetch_kernel() {
    local kernel=$1 package image
    [[ -s $HOME_DIR/$kernel/vmlinux ]] && return
    # The name holds the version of the day.
    package=$(apt-cache depends "${METAPACKAGES[$kernel]}" | awk -v start="${PACKAGES[$kernel]}" '$1 == "Depends:" && index($2, start) { print $2; exit }')
    [[ -n $package ]] || fail "Debian has no kernel $kernel here"
    (cd "$HOME_DIR/packages" && apt-get download -qq "$package" 2>/dev/null)
    rm -rf "${HOME_DIR:?}/$kernel"
    dpkg-deb -x "$HOME_DIR/packages/$package"_*.deb "$HOME_DIR/$kernel"
    image=$(echo "$HOME_DIR/$kernel"/boot/vmlinuz-*)
    uncompress "$image" >"$HOME_DIR/$kernel/vmlinux" 2>/dev/null || cp "$image" "$HOME_DIR/$kernel/vmlinux"
    echo "kernel $kernel: $(basename "$image")"
}

# The kernel inside the compressed image, if it is to be found: emulated, uncompressing takes longer than all else.
uncompress() {
    local magic offset
    for magic in '\x28\xb5\x2f\xfd zstd -dcq' '\xfd7zXZ\x00 xz -dcq'; do
        offset=$(LC_ALL=C grep -aboP "${magic%% *}" "$1" | head -1 | cut -d: -f1 || true)
        [[ -n $offset ]] || continue
        # The image goes on behind the compressed part, which the tools complain of.
        tail -c +$((offset + 1)) "$1" | ${magic#* } 2>/dev/null | cat >"$1.raw" || true
        if [[ $(head -c 4 "$1.raw") == $'\x7fELF' ]]; then
            cat "$1.raw"
            rm "$1.raw"
            return
        fi
    done
    return 1
}

# run

run() {
    local kernel=6.12 memory=1024 limit=300 systemd='' quotas='' arm64='' tap='' paths=() variables=() option OPTARG OPTIND
    while getopts k:p:e:m:t:q:san: option; do
        case $option in
        k) kernel=$OPTARG ;;
        p) paths+=("$OPTARG") ;;
        e) variables+=("$OPTARG") ;;
        m) memory=$OPTARG ;;
        t) limit=$OPTARG ;;
        q) quotas=$OPTARG ;;
        s) systemd=yes ;;
        a) arm64=yes ;;
        n) tap=$OPTARG ;;
        *) usage >&2 && exit 2 ;;
        esac
    done
    shift $((OPTIND - 1))
    (($# > 0)) || fail "which program?"
    [[ -n ${PACKAGES[$kernel]:-} ]] || fail "no kernel $kernel; there are ${!PACKAGES[*]}"
    if [[ -n $arm64 ]]; then
        [[ $kernel == 6.12 && -z $systemd$quotas ]] || fail "-a works only with kernel 6.12, and without -s and -q"
        kernel=arm64
    fi
    [[ -s $HOME_DIR/$kernel/vmlinux ]] || fail "there is no kernel yet; run \`scripts/vm.sh setup${arm64:+ arm64}\` first"

    work=$(mktemp -d -t narun-vm.XXXXXX)
    trap 'rm -rf "$work"' EXIT
    if [[ -n $systemd ]]; then
        [[ $kernel == 6.12 && -s $HOME_DIR/systemd.cpio ]] || fail "needs kernel 6.12 and \`scripts/vm.sh setup systemd\`"
        beside_debian "$@"
        boot "$kernel" "$memory" "$limit" /usr/lib/systemd/systemd
    fi
    mkdir -p "$work"/root/{dev,etc,modules,proc,root,run,sys,tmp,usr,var}
    if [[ -n $arm64 ]]; then
        on_arm64 "$@"
        boot arm64 "$memory" "$limit" /init
    fi
    # As Debian has it.
    local folder
    for folder in bin sbin lib lib64; do
        mkdir "$work/root/usr/$folder"
        ln -s "usr/$folder" "$work/root/$folder"
    done
    install -m 755 "$HOME_DIR/busybox/bin/busybox" "$work/root/bin/busybox"
    local path
    for path in "$1" "${paths[@]}"; do
        pack "$path"
    done
    # shellcheck disable=SC2086  # Several words.
    pack_modules "$kernel" ${MODULES[$kernel]} ${quotas:+$QUOTA_MODULES}
    if [[ -n $quotas ]]; then
        truncate -s "${quotas}M" "$work/root/quotas.ext4"
        mkfs.ext4 -q -O quota,project -E quotatype=prjquota "$work/root/quotas.ext4"
        pack mkfs.xfs
    fi
    users
    program "$work/root/program" "$@"
    init "$work/root/init"
    archive >"$work/initramfs"
    boot "$kernel" "$memory" "$limit" /init
}

archive() {
    (cd "$work/root" && find . -print0 | cpio --null -o -H newc --quiet)
}

# Packs PROGRAM and the paths without their libraries, which Debian has.
pack_for_debian() {
    local path
    for path in "$1" "${paths[@]}"; do
        path=$(readlink -f "$path")
        mkdir -p "$work/root$(dirname "$path")"
        cp -a "$path" "$work/root$path"
    done
    program "$work/root/program" "$@"
}

on_arm64() {
    pack_for_debian "$@"
    # shellcheck disable=SC2086  # Several words.
    pack_modules arm64 $ARM64_MODULES
    users
    init "$work/root/init"
    cat "$HOME_DIR/arm64/debian.cpio" - < <(archive) >"$work/initramfs"
}

# A service runs PROGRAM once the system is up.
beside_debian() {
    local units=$work/root/etc/systemd/system
    mkdir -p "$units/multi-user.target.wants"
    pack_for_debian "$@"
    cat >"$work/root/report" <<'REPORT'
#!/bin/sh
/program >/dev/vport0p1 2>&1 </dev/null
echo "$?" >/dev/vport0p2
systemctl poweroff -ff
REPORT
    chmod 755 "$work/root/report"
    cat >"$units/program.service" <<'UNIT'
[Unit]
After=basic.target
[Service]
Type=oneshot
Environment=HOME=/root LANG=C.UTF-8
ExecStart=/report
TimeoutStartSec=infinity
UNIT
    ln -s ../program.service "$units/multi-user.target.wants/"
    # The kernel unpacks one archive after the other.
    cat "$HOME_DIR/systemd.cpio" - < <(archive) >"$work/initramfs"
}

# Puts a file or folder where it is here; programs with their libraries.
pack() {
    local path=$1 target
    [[ $path == */* ]] || path=$(type -P "$path") || fail "no program $1"
    [[ -e $path ]] || fail "no such file: $1"
    # Links as they are, and what the last of them leads to.
    while [[ -L $path ]]; do
        mkdir -p "$work/root$(dirname "$path")"
        cp -a "$path" "$work/root$path"
        target=$(readlink "$path")
        [[ $target == /* ]] || target=$(dirname "$path")/$target
        path=$(realpath -s "$target")
    done
    path=$(readlink -f "$path")
    mkdir -p "$work/root$(dirname "$path")"
    if [[ -d $path ]]; then
        cp -a "$path" "$work/root$(dirname "$path")/"
        { find "$path" -name '*.so' -print0 | xargs -0 -r ldd 2>/dev/null || true; } | pack_libraries
        return
    fi
    cp -a "$path" "$work/root$path"
    [[ -x $path ]] || return 0
    # What tells a debugger where it is is the larger part of a program, and copying it in the guest's memory takes time.
    strip --strip-debug "$work/root$path" 2>/dev/null || true
    { ldd "$path" 2>/dev/null || true; } | pack_libraries
}

# Those that ldd names.
pack_libraries() {
    local library
    # Of several files, ldd also names each with a colon behind it.
    { grep -o '/[^ ]*' | grep -v ':$' || true; } | sort -u | while read -r library; do
        mkdir -p "$work/root$(dirname "$library")"
        cp -nL "$library" "$work/root$library"
    done
}

pack_modules() {
    local kernel=$1 name file
    shift
    for name in "$@"; do
        file=$(find "$HOME_DIR/$kernel" -name "$name.ko*" | head -1)
        [[ -n $file ]] || fail "kernel $kernel has no module $name"
        # The guest's insmod unpacks none.
        if [[ $file == *.xz ]]; then xz -dc "$file"; else cat "$file"; fi >"$work/root/modules/$name.ko"
        echo "/modules/$name.ko" >>"$work/root/modules/order"
    done
}

users() {
    printf '%s\n' 'root:x:0:0:root:/root:/bin/sh' 'nobody:x:65534:65534:nobody:/nonexistent:/bin/false' >"$work/root/etc/passwd"
    printf '%s\n' 'root:x:0:' 'daemon:x:1:' 'nogroup:x:65534:' >"$work/root/etc/group"
    printf '127.0.0.1 localhost\n' >"$work/root/etc/hosts"
}

# The script that is the program, with variables and arguments as they were given here.
program() {
    local file=$1 path variable argument
    shift
    path=$(readlink -f "$(type -P "$1")")
    shift
    {
        echo '#!/bin/sh'
        for variable in "${variables[@]}"; do
            printf 'export %q\n' "$variable"
        done
        printf 'exec %q' "$path"
        for argument in "$@"; do
            printf ' %q' "$argument"
        done
        echo
    } >"$file"
    chmod 755 "$file"
}

init() {
    cat >"$1" <<'INIT'
#!/bin/busybox sh
export PATH=/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin HOME=/root LANG=C.UTF-8
# Where there is another program of that name already, that one stays.
/bin/busybox --install -s 2>/dev/null
mount -t proc proc /proc
mount -t sysfs sys /sys
mount -t devtmpfs dev /dev
mkdir -p /dev/pts /dev/shm
mount -t devpts pts /dev/pts
for place in /dev/shm /tmp /run; do mount -t tmpfs -o mode=1777 tmp "$place"; done
ln -sfn /proc/self/fd /dev/fd
mount -t securityfs security /sys/kernel/security
mount -t cgroup2 cgroup /sys/fs/cgroup
if [ -s /modules/order ]; then
    while read -r module; do insmod "$module"; done </modules/order
fi
if [ -e /quotas.ext4 ]; then
    mkdir /quotas /quotas-xfs
    mount -o loop,prjquota /quotas.ext4 /quotas
    # XFS needs 300 MB, and an initramfs has no sparse files.
    truncate -s 320M /quotas.xfs && mkfs.xfs -q /quotas.xfs && mount -t xfs -o loop,prjquota /quotas.xfs /quotas-xfs
fi
ip link set lo up
chmod 755 /
cd /root
/program >/dev/vport0p1 2>&1 </dev/null
echo "$?" >/dev/vport0p2
poweroff -f
INIT
    chmod 755 "$1"
}

# Most starts of one machine: the emulator may trap in kernel code that is being patched on another processor (`Oops: int3`).
readonly BOOTS_MAX=3
boots=0

boot() {
    local kernel=$1 memory=$2 limit=$3 init=$4 printer status=0
    local machine=(qemu-system-x86_64 -cpu max) console=ttyS0
    # `-cpu max` would emulate pointer authentication, which is several times slower.
    [[ $kernel != arm64 ]] || machine=(qemu-system-aarch64 -M virt -cpu cortex-a72) console=ttyAMA0
    # The guest finds its ports by the number of their device, so the network card comes last.
    local network=()
    [[ -z $tap ]] || network=(-netdev "tap,id=net,ifname=$tap,script=no,downscript=no" -device "virtio-net-pci,netdev=net,romfile=")
    boots=$((boots + 1))
    rm -f "$work/output" "$work/status"
    mkfifo "$work/output"
    cat "$work/output" &
    printer=$!
    # `--foreground` keeps the emulator in this process group, so that a signal to the group stops it.
    timeout --foreground "$limit" "${machine[@]}" -accel tcg,thread=multi -smp 2 -m "$memory" \
        -nodefaults -no-user-config -display none -no-reboot \
        -kernel "$HOME_DIR/$kernel/vmlinux" -initrd "$work/initramfs" \
        -append "console=$console quiet panic=-1 rdinit=$init psi=1 nokaslr no_timer_check tsc=reliable" \
        -serial "file:$work/console" -device virtio-serial-pci \
        -chardev "file,id=output,path=$work/output" -device virtserialport,chardev=output,nr=1 \
        -chardev "file,id=status,path=$work/status" -device virtserialport,chardev=status,nr=2 "${network[@]}" </dev/null || status=$?
    # Whoever reads the pipe must see its end, though nobody may ever have opened it.
    timeout 1 sh -c ": >'$work/output'" || true
    wait "$printer"
    if ((status == 0)) && [[ -s $work/status ]]; then
        exit "$(cat "$work/status")"
    fi
    if ((boots < BOOTS_MAX)) && grep -q 'Oops: int3' "$work/console"; then
        echo "vm.sh: the emulator has stopped the kernel; starting it again" >&2
        boot "$@"
    fi
    tail -n 20 "$work/console" >&2 || true
    ((status == 124)) && exit 124
    exit "$EXIT_SILENT"
}

case ${1:-} in
setup) setup "${2-}" ;;
unpack) shift; unpack "$@" ;;
run) shift; run "$@" ;;
-h | --help) usage ;;
*) usage >&2 && exit 2 ;;
esac
