#!/bin/bash
# Run by scripts/package-tests.sh in a virtual machine: `narun setup` with sshd, sudo and systemd, for each kind of file
# in FOLDER.

set -euo pipefail
folder=$1
narun=$(find "$folder" -name 'narun-*-linux-amd64' -type f)

fail() {
    echo "FAILED: $*"
    journalctl --no-pager -n 40 || true
    exit 1
}

page() {
    exec 4<>/dev/tcp/127.0.0.1/80
    printf 'GET / HTTP/1.0\r\nHost: site.localhost\r\n\r\n' >&4
    cat <&4
}

useradd -m deploy
echo 'deploy ALL=(ALL) NOPASSWD: ALL' >/etc/sudoers.d/deploy
ssh-keygen -q -t ed25519 -N '' -f ~/.ssh/id_ed25519
install -D -o deploy ~/.ssh/id_ed25519.pub /home/deploy/.ssh/authorized_keys
echo 'StrictHostKeyChecking accept-new' >~/.ssh/config
systemctl start ssh.service
mkdir ~/site && cd ~/site && echo welcome >index.html
"$narun" init

for package in '' "$folder"/*.tar.gz "$folder"/*.deb; do
    echo "--> setup with ${package:-its own binary}"
    "$narun" setup deploy@127.0.0.1 ${package:+--package "$package"} || fail setup
    systemctl is-enabled narun.service || fail "the service does not start at boot"
    "$narun" up || fail up
    systemctl restart narun.service
    "$narun" setup deploy@127.0.0.1 || fail "a second setup"
    [[ $(page) == *welcome* ]] || fail "the site is not served"

    narun stop
    systemctl disable --now narun.service
    rm -rf /usr/local/bin/narun /etc/systemd/system/narun.service /var/lib/narun /var/lib/.narun.narun
    systemctl daemon-reload
    hash -r
done

echo "--> a cluster that the service creates"
systemctl start narun.service
narun stop
journalctl --sync
[[ $(journalctl -o cat) == *'created a new cluster'* && $(journalctl -o cat) != *narun1* ]] || fail "a ticket is in the journal"
echo passed
