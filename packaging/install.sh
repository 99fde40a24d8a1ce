#!/bin/sh
# Installs narun from the folder of this script, or removes it. Asks nothing.
#
#   ./install.sh [--prefix DIR] [--uninstall]      (default: /usr/local)
#
# Where narun runs already, as a service of systemd, the node goes on with the new version and its instances run on.
# `--uninstall` ends both, and keeps the data directory.
set -eu

prefix=/usr/local
uninstall=
while [ $# -gt 0 ]; do
    case $1 in
    --prefix) prefix=${2:?"--prefix needs a folder"} && shift ;;
    --prefix=*) prefix=${1#*=} ;;
    --uninstall) uninstall=yes ;;
    -h | --help) sed -n '2,/^set/s/^# \{0,1\}//p' "$0" && exit ;;
    *) echo "install.sh: unknown option \`$1\`; see --help" >&2 && exit 2 ;;
    esac
    shift
done
case $prefix in
/*) ;;
*) prefix=$PWD/$prefix ;;
esac
cd "$(dirname "$0")"

unit=/etc/systemd/system/narun.service
# As an ordinary user, or without systemd, only the files are installed.
service() {
    [ "$(id -u)" = 0 ] && [ -d /run/systemd/system ]
}

if [ -n "$uninstall" ]; then
    if service && [ -e "$unit" ]; then
        systemctl disable --now narun.service
    fi
    # The instances that run on without their node. Exit code 3: there are none.
    if [ -x "$prefix/bin/narun" ]; then
        NARUN_API='' "$prefix/bin/narun" stop || [ $? = 3 ]
    fi
    find bin share -type f | while read -r file; do
        rm -f "$prefix/$file"
    done
    if service; then
        rm -f "$unit"
        systemctl daemon-reload
    fi
    echo "narun is removed from $prefix; its data directory is kept"
    exit
fi

sha256sum --check --quiet SHA256SUMS || {
    echo "install.sh: this folder is damaged; download the archive again" >&2
    exit 1
}
find bin share -type f | while read -r file; do
    mkdir -p "$prefix/$(dirname "$file")"
    # Beside it first: a program that runs cannot be written to.
    cp "$file" "$prefix/$file.new"
    mv -f "$prefix/$file.new" "$prefix/$file"
done
echo "narun is installed in $prefix"
if service; then
    sed "s|^ExecStart=/usr/bin/|ExecStart=$prefix/bin/|" narun.service >"$unit"
    systemctl daemon-reload
    systemctl try-restart narun.service || {
        echo "install.sh: the new version is installed, but the node did not restart; see \`journalctl -u narun\`" >&2
        exit 1
    }
    systemctl is-active --quiet narun.service ||
        echo "start it with \`systemctl enable --now narun\`, after \`narun join TICKET --no-start\` if it is to join a cluster"
fi
