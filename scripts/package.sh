#!/usr/bin/env bash
# Builds packages into target/package: a .deb, a .tar.gz with an installer, the binary for `narun upgrade`, and their
# checksums.
#
#   scripts/package.sh
#
# NARUN_BIN names a program that is built already; without it, the `dist` profile is built. Needs dpkg-deb and strip.
# If NARUN_BIN is for arm64 and this host is not, NARUN_HOST_BIN names a program that writes the manual pages here.

set -euo pipefail
cd "$(dirname "$0")/.."

readonly OUT=${CARGO_TARGET_DIR:-target}/package
# Debian requires an address, and the project has none.
readonly MAINTAINER='The narun project <narun@narun.invalid>'

if [[ -z ${NARUN_BIN-} ]]; then
    # The commit's date keeps the build reproducible. A source archive has neither.
    NARUN_GIT_COMMIT=$(git rev-parse --short HEAD || echo unknown) NARUN_BUILD_DATE=$(git log -1 --format=%cI || echo unknown) \
        cargo build --profile dist --locked
    NARUN_BIN=${CARGO_TARGET_DIR:-target}/dist/narun
fi
host_bin=${NARUN_HOST_BIN:-$NARUN_BIN}
version=$("$host_bin" --version | cut -d' ' -f2)
# `e_machine` in the ELF header.
case $(od -An -tu2 -j18 -N2 "$NARUN_BIN" | tr -d ' ') in
62) architecture=amd64 strip=x86_64-linux-gnu-strip ;;
183) architecture=arm64 strip=aarch64-linux-gnu-strip ;;
*) echo "package.sh: $NARUN_BIN is neither for x86-64 nor for arm64" >&2 && exit 1 ;;
esac
command -v "$strip" >/dev/null || strip="strip"
# The newest symbol that the program takes from the C library says which one it needs.
libc=$(grep -aoE 'GLIBC_2\.[0-9]+' "$NARUN_BIN" | sort -uV | tail -1)

# The modes of the files become those on the users' hosts.
umask 022
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
rm -rf "$OUT"
mkdir -p "$OUT"

# tree DIR ZSH_DIR: the files beneath a prefix. Debian's zsh reads `site-functions` only beneath /usr/local.
tree() {
    local share=$1/share
    install -D -s --strip-program="$strip" -m 755 "$NARUN_BIN" "$1/bin/narun"
    "$host_bin" man --dir "$share/man/man1"
    install -d "$share"/{bash-completion/completions,"zsh/$2",fish/vendor_completions.d}
    "$host_bin" completion bash >"$share/bash-completion/completions/narun"
    "$host_bin" completion zsh >"$share/zsh/$2/_narun"
    "$host_bin" completion fish >"$share/fish/vendor_completions.d/narun.fish"
}

# The .tar.gz.
name=narun-$version-linux-$architecture
tree "$work/$name" site-functions
install -m 755 packaging/install.sh "$work/$name/"
install -m 644 packaging/narun.service LICENSE "$work/$name/"
(cd "$work/$name" && find bin share install.sh narun.service LICENSE -type f -print0 | sort -z | xargs -0 sha256sum >SHA256SUMS)
tar -C "$work" --owner=0 --group=0 --sort=name -czf "$OUT/$name.tar.gz" "$name"
cp "$work/$name/bin/narun" "$OUT/$name"

# The .deb.
root=$work/deb
tree "$root/usr" vendor-completions
gzip -9n "$root"/usr/share/man/man1/*
install -D -m 644 packaging/narun.service "$root/usr/lib/systemd/system/narun.service"
doc=$root/usr/share/doc/narun
install -D -m 644 packaging/copyright "$doc/copyright"
install -D -m 644 packaging/lintian-overrides "$root/usr/share/lintian/overrides/narun"
gzip -9n <CHANGELOG.md >"$doc/NEWS.gz"
gzip -9n >"$doc/changelog.gz" <<END
narun ($version) unstable; urgency=medium

  * See NEWS.gz for the changes in each version.

 -- $MAINTAINER  $(date -uR -d "@${SOURCE_DATE_EPOCH:-$(date +%s)}")
END
install -d "$root/DEBIAN"
(cd "$root" && find usr -type f -print0 | sort -z | xargs -0 md5sum >DEBIAN/md5sums)
install -m 755 packaging/{postinst,prerm,postrm} "$root/DEBIAN/"
cat >"$root/DEBIAN/control" <<END
Package: narun
Version: $version
Architecture: $architecture
Maintainer: $MAINTAINER
Depends: libc6 (>= ${libc#GLIBC_}), libgcc-s1
Installed-Size: $(du -sk "$root/usr" | cut -f1)
Section: admin
Priority: optional
Description: run services and scheduled jobs on your own machines
 Each host runs one program. There is no broker and no control plane: hand a
 program to any node, and the cluster copies it to where it should run, keeps
 it running, and shows its output anywhere.
END
dpkg-deb --root-owner-group --build "$root" "$OUT/narun_${version}_$architecture.deb" >/dev/null

(cd "$OUT" && sha256sum -- narun* >SHA256SUMS && ls -l -- narun*)
