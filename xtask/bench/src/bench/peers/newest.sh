#!/bin/sh
# Unpacks etcd, etcdctl, nats-server and ZooKeeper of Debian's unstable suite into the directory $1, from the mirror that
# apt already uses. Installs nothing. ZooKeeper needs the libraries of the installed package libzookeeper-java.
set -eu
work=$1.partial
rm -rf "$work"
mkdir -p "$work/lists/partial" "$work/cache" "$work/parts" "$work/done/zookeeper"
cd "$work"
: >status
mirror=$(apt-get indextargets --no-release-info --format '$(REPO_URI)' | grep -v security | head -n 1)
echo "deb [signed-by=/usr/share/keyrings/debian-archive-keyring.gpg] $mirror sid main" >sources.list
sid() {
  apt-get -qq -o Dir::Etc::SourceList="$work/sources.list" -o Dir::Etc::SourceParts="$work/parts" \
    -o Dir::State::Lists="$work/lists" -o Dir::Cache="$work/cache" -o Dir::State::status="$work/status" \
    -o Acquire::Languages=none "$@"
}
sid update
sid download etcd-server etcd-client nats-server libzookeeper-java
for package in ./*.deb; do dpkg-deb --extract "$package" files; done
files/usr/bin/etcd --version
cp files/usr/bin/etcd files/usr/bin/etcdctl files/usr/sbin/nats-server done
cp -L files/usr/share/java/zookeeper-jute.jar done/zookeeper
mkdir done/zookeeper/lib
cp -L files/usr/share/java/zookeeper.jar done/zookeeper/lib
rm -rf "$1"
mv done "$1"
rm -rf "$work"
