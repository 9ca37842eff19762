# Three hosts with systemd, `node1` to `node3`, in the namespaces of this shell. They end with its standard input.
#
# Arguments: directory for their files, which are in memory and not visible outside, and the name of their control group.
# Prints its process number as soon as others can enter the namespaces. They get the commands `ssh HOST COMMAND`,
# `lose-host HOST` and `new-host HOST`, which can also start `node4`.
directory=$1 group=$2
# The process file system is still that of the caller.
read -r pid _ </proc/self/stat
program=$(command -v rivven-node)
mount -t tmpfs -o mode=755 tmpfs "$directory"
cd "$directory"
mount -t proc proc /proc
mkdir bin logs hosts
ip link set lo up
ip link add hosts address 02:00:00:00:01:00 type bridge
ip address add 10.0.0.100/24 dev hosts
ip link set hosts up
printf '127.0.0.1 localhost\n10.0.0.1 node1\n10.0.0.2 node2\n10.0.0.3 node3\n10.0.0.4 node4\n' >hosts/names
mount --bind hosts/names /etc/hosts
groups=/sys/fs/cgroup
[ -e $groups/cgroup.controllers ] || groups=$groups/unified

# Stands in for the login of root.
cat >bin/ssh <<EOF
#!/bin/sh -e
init=\$(pgrep --parent "\$(cat "$PWD/hosts/\$1.pid")")
shift
exec nsenter --target "\$init" --mount --net --pid --uts --ipc \\
    env -i PATH=/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin sh -c "cd /root; \$*"
EOF
chmod +x bin/ssh

# Arguments: name of the host, and the program. The host can change nothing of the system, and runs none of its units.
cat >hosts/boot <<'EOF'
hostname "$1"
mkdir "$1"
cd "$1"
mkdir etc etc.work dev
mount -t overlay -o lowerdir=/etc,upperdir=etc,workdir=etc.work overlay /etc
cp --remove-destination ../names /etc/hosts
rm -f /etc/resolv.conf /etc/machine-id
touch /etc/resolv.conf
mount -t tmpfs -o mode=755 tmpfs /usr/local/bin
# An upgrade can replace a link, but not a mount point.
install -D /dev/null /usr/local/bin/built/rivven-node
mount --bind -o ro "$2" /usr/local/bin/built/rivven-node
ln -s built/rivven-node /usr/local/bin
mount -t tmpfs -o mode=755 tmpfs dev
for device in null zero full random urandom tty; do touch dev/$device; mount --bind /dev/$device dev/$device; done
mkdir dev/pts dev/shm
mount -t devpts -o newinstance,ptmxmode=666 devpts dev/pts
ln -s pts/ptmx dev/ptmx
ln -s /proc/self/fd dev/fd
mount --move dev /dev
mount -t proc proc /proc
mount --bind -o ro /proc/sys /proc/sys
mount -t sysfs -o ro sysfs /sys
mount -t cgroup2 cgroup2 /sys/fs/cgroup
for part in /run /var /root /mnt /etc/systemd; do mount -t tmpfs -o mode=755 tmpfs $part; done
cd /
mount -t tmpfs tmpfs /tmp
mount -o remount,bind,ro /
mkdir -p /var/tmp /var/log /etc/systemd/system/service.d
for target in sysinit basic multi-user; do printf "[Unit]\nDefaultDependencies=no\n" >/etc/systemd/system/$target.target; done
printf "[Service]\nStandardOutput=append:/var/log/services\n" >/etc/systemd/system/service.d/log.conf
# The data directory is a disk of its own.
mkdir -p /var/lib/rivven
mount -t tmpfs -o mode=755 tmpfs /var/lib/rivven
mkdir -m 700 /var/lib/rivven/lost+found
until ip link set eth0 up 2>/dev/null; do sleep 0.05; done
ip link set lo up
ip address add "10.0.0.${1#node}/24" dev eth0
exec env -i container=other SYSTEMD_UNIT_PATH=/etc/systemd/system SYSTEMD_GENERATOR_PATH=/run/none \
    SYSTEMD_ENVIRONMENT_GENERATOR_PATH=/run/none /lib/systemd/systemd --unit=multi-user.target --log-target=null
EOF

printf '#!/bin/sh -eu\ncd "%s/hosts"\ngroup="%s" program="%s"\n' "$PWD" "$groups/$group" "$program" | tee bin/new-host >bin/lose-host
cat >>bin/new-host <<'EOF'
sh -euc 'echo $$ >"$1/cgroup.procs"; shift; exec "$@"' sh "$(mktemp -d "$group/$1.XXXXXX")" \
    unshare --mount --propagation private --pid --fork --kill-child --uts --ipc --net --cgroup \
    sh -eu boot "$1" "$program" >"../logs/$1" 2>&1 </dev/null &
echo $! >"$1.pid"
until [ -d "$1" ] || ! kill -0 $!; do sleep 0.05; done
# A host keeps the hardware address of its predecessor, which its neighbours remember.
ip link add "$1" type veth peer name eth0 address "02:00:00:00:00:0${1#node}" netns $!
ip link set "$1" master hosts up
EOF
cat >>bin/lose-host <<'EOF'
ip link delete "$1"
init=$(pgrep --parent "$(cat "$1.pid")")
kill -KILL "$init"
while [ -e "/proc/$init" ]; do sleep 0.05; done
rm -r "$1" "$1.pid"
EOF
chmod +x bin/new-host bin/lose-host
for host in node1 node2 node3; do bin/new-host $host; done
echo "$pid"
exec >&2
cat >/dev/null
