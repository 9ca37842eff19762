# Starts three nodes, and runs the suite of tooz against them. `tooz.rs` runs this in an empty directory and in new
# namespaces, whose end also ends the nodes. NODE is rivven-node, PYTHON has the packages, and DRIVER is this directory.
set -eu
unset http_proxy https_proxy HTTP_PROXY HTTPS_PROXY
export RIVVEN_CONTEXTS=$PWD/contexts RIVVEN_HOME=$PWD/home

# Repeats a command for up to two minutes.
await() {
  for _ in $(seq 400); do "$@" >/dev/null 2>&1 && return; sleep 0.3; done
  "$@"
}

ip link set lo up
printf '127.0.0.1 localhost\n127.0.0.11 node1\n127.0.0.12 node2\n127.0.0.13 node3\n' >hosts
mount --bind hosts /etc/hosts
"$NODE" cert init --nodes 1,2,3 --hosts node1,node2,node3 --out certs >/dev/null
for id in 1 2 3; do
  cat >"node$id.yaml" <<END
cluster:
  node_id: $id
  data_dir: data$id
  tls_dir: certs/node-$id
  bind_address: 127.0.0.1$id:9093
  advertise_address: node$id:9093
  # A busy machine must not cause elections.
  raft: { peers: [node1:9093, node2:9093, node3:9093], election_timeout_min_ms: 750 }
  admin: { address: "127.0.0.1$id:9640", health_address: "127.0.0.1$id:9641" }
END
  "$NODE" run --config "node$id.yaml" >"node$id.log" 2>&1 &
done
for id in 1 2 3; do await curl --fail --silent --show-error "http://node$id:9641/readyz"; done

"$NODE" cert issue --ca certs --operator ann >/dev/null
"$NODE" token create tooz --role client --out token --server node1:9093 --tls-dir certs/operator-ann \
  --write tooz/ --write rivven/locks/tooz/ --write rivven/elections/tooz/ >/dev/null
(umask 077; echo "Authorization: Bearer $(cat token)" >header)
# A condition on a prefix needs the feature level that a new cluster finalises by itself.
for id in 1 2 3; do
  await curl --fail-with-body --silent --show-error --cacert certs/ca.pem --header @header \
    --data '{"compare": [{"key": "tooz/", "prefix_count": 0}]}' "https://node$id:9640/v1/txn"
done

# tooz finds a driver by the entry point of an installed package.
mkdir tooz_rivven-0.dist-info
printf 'Metadata-Version: 2.1\nName: tooz-rivven\nVersion: 0\n' >tooz_rivven-0.dist-info/METADATA
printf '[tooz.backends]\nrivven = tooz_rivven:Driver\n' >tooz_rivven-0.dist-info/entry_points.txt
export PYTHONPATH=$PWD:$DRIVER PYTHONDONTWRITEBYTECODE=1 XDG_CACHE_HOME=$PWD/cache
export TOOZ_TEST_URL="rivven://node1:9640?token_file=$PWD/token&ca=$PWD/certs/ca.pem"
"$PYTHON" -m pytest -q -rsf --tb=short --color=no --timeout 120 -p no:cacheprovider \
  --pyargs tooz.tests.test_coordination tooz.tests.test_partitioner || { tail -n 12 node?.log; exit 1; }
