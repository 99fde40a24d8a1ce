#!/bin/sh
# host.sh DIR KEYS NAME: turns new mount, UTS and PID namespaces into a bare server that runs sshd.
#
# Everything that the server writes is in DIR. KEYS has `host` and `user.pub`. root, `deploy` (sudo without a password)
# and `anna` (sudo with the password `secret`) can log in. `systemctl` is a stand-in; tests/setup/systemd.sh has the real one.
set -eu
dir=$1 keys=$2
hostname "$3"
mkdir -p "$dir/etc" "$dir/work" "$dir/lib" "$dir/data" "$dir/local/bin"
mount -t overlay overlay -o "lowerdir=/etc,upperdir=$dir/etc,workdir=$dir/work" /etc
mount --bind "$dir/lib" /var/lib
mount --bind "$dir/local" /usr/local
mount -t tmpfs -o mode=755 tmpfs /run
mkdir -p /run/sshd /run/systemd/system /run/home /etc/systemd/system
# The cgroups of a node are named after its directory, and all servers share one kernel.
ln -s "$dir/data" /var/lib/narun
echo "127.0.0.1 localhost $3" >/etc/hosts
printf '%s\n' root:x:0:0::/run/home:/bin/sh sshd:x:900:65534::/run/sshd:/bin/false deploy:x:901:65534::/run/home:/bin/sh \
    anna:x:902:65534::/run/home:/bin/bash nobody:x:65534:65534::/:/bin/false >/etc/passwd
printf '%s:20000::::::\n' 'root:*' 'deploy:*' "anna:$(openssl passwd -6 secret)" >/etc/shadow
printf '%s\n' 'deploy ALL=(ALL) NOPASSWD: ALL' 'anna ALL=(ALL) ALL' >/etc/sudoers
echo 'printf "a login script that prints"' >/run/home/.bashrc
cp "$keys/user.pub" /run/authorized_keys

cat >/usr/local/bin/systemctl <<'END'
#!/bin/sh
unit=/etc/systemd/system/narun.service
case $* in
'cat narun.service') cat $unit ;;
daemon-reload) ;;
'enable --now narun.service')
    env -i PATH="$PATH" setsid $(sed -n 's/^ExecStart=//p' $unit) >>/var/lib/journal 2>&1 </dev/null 3<&- &
    until narun status >/dev/null 2>&1; do kill -0 $! && sleep 0.1 || exit 1; done
    ;;
*) exit 1 ;;
esac
END
chmod +x /usr/local/bin/systemctl

/usr/sbin/sshd -D -e -f /dev/null -h "$keys/host" -o AuthorizedKeysFile=/run/authorized_keys -o StrictModes=no &
# The server shuts down when its input ends.
read -r _ || true
[ ! -x /usr/local/bin/narun ] || /usr/local/bin/narun stop --data-dir /var/lib/narun
