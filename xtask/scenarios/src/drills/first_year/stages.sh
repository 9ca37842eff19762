# Stages of the first year. Each runs in a shell of its own, on the operator's machine of `../systemd/hosts.sh`.
#
# That machine also has the load balancer, the bucket and the client. `page` runs commands of the guide. All other
# commands are faults, checks, or steps that the guide describes in words.
STAGES='surroundings install_nodes monitor start_client turn_on_backups add_node remove_node replace_disk replace_issuer
    trust_both_authorities change_authority upgrade last_backup lose_everything restore nothing_is_missing'

MACHINE=10.0.0.100
API=cluster.rivven.internal:9640
SOURCES=$PWD/workspace/xtask/scenarios/src/drills/first_year
# Values of the recipe for the copy off the site.
export ENDPOINT=http://$MACHINE:8333 KEY_ID=drill SECRET_KEY=drill-secret PASSWORD='kept elsewhere'
export no_proxy='*'

surroundings() {
    ln -s workspace/docs docs
    echo "$MACHINE ${API%:*}" >>/etc/hosts
    mkdir bucket
    serve bucket rclone serve s3 --config /dev/null --addr $MACHINE:8333 --auth-key $KEY_ID,$SECRET_KEY bucket
    lib=$TOOLS/debian/usr/lib
    serve haproxy env LD_LIBRARY_PATH="$lib:$lib/$(uname -m)-linux-gnu" "$TOOLS/debian/usr/sbin/haproxy" -db \
        -f docs/operating/haproxy.cfg
}

install_nodes() {
    prepare 1 2 3
    page install.md 'rivven-node init'
    page install.md 'rivven-etc.tar'
}

monitor() {
    targets=$(grep -o 'node[0-9]:[0-9]*' docs/monitoring/prometheus.yml)
    for target in $targets; do
        curl --fail --silent --show-error "http://$target/metrics" | grep '^rivven_quorum'
    done
}

start_client() {
    ssh node1 rivven-node topic create year --partitions 4
    mkdir client
    ssh node1 'rivven-node token create app --role client --out app.token'
    ssh node1 cat app.token >client/token
    ssh node1 cat /etc/rivven/ca/ca.pem >client/ca.pem
    serve client env --chdir client python3 "$SOURCES/lock_holder.py" "https://$API"
    retry grep '^holds' logs/client
    serving
}

turn_on_backups() {
    page back-up.md 'install -d'
    serving
    # A day passes in a minute.
    ssh node1 'echo "    interval_minutes: 1" >>/etc/rivven/node.yaml'
    page back-up.md '[off-site]'
    page back-up.md 'copy_program:'
    retry is_copied_since 0
    serving
}

add_node() {
    new-host node4
    prepare 4
    page scale.md 'join-token --node 4' | grep 'started rebalance'
    retry prints 'no rebalance is under way' ssh node1 rivven-node rebalance status
    [ "$(ssh node4 rivven-node kv get "$(written | tail -n 1)")" = kept ]
    answers node4
    serving
}

remove_node() {
    page scale.md 'systemctl disable'
    lose-host node4
    serving
}

replace_disk() {
    ssh node3 'systemctl kill --signal KILL rivven-node; systemctl stop rivven-node
        umount /var/lib/rivven && mount -t tmpfs -o mode=755 tmpfs /var/lib/rivven && mkdir -m 700 /var/lib/rivven/lost+found'
    working
    page scale.md 'join-token --node 3 --replace'
    serving
}

replace_issuer() {
    age_the_copy
    lose-host node1
    working
    new-host node1
    prepare 1
    block restore.md 'tar -C /etc -x' | head -n 3 >fetch.sh
    sh -eu fetch.sh
    page scale.md 'member replace 1'
    serving
}

trust_both_authorities() {
    cp client/ca.pem first-ca.pem
    page certificates.md '# Step 1'
    serving
    trust ca.pem
}

change_authority() {
    page certificates.md '# Step 2'
    serving
    page certificates.md '# Step 3'
    serving
    trust ca.pem
    serving
    # 60 is curl's status for a certificate that it cannot verify.
    curl --silent --cacert first-ca.pem "https://$API/readyz" && status=0 || status=$?
    [ $status = 60 ]
}

upgrade() {
    ln -s "$(command -v rivven-node)" rivven-node
    page upgrade.md 'node drain $id'
    for host in node1 node2 node3; do
        ssh $host '[ "$(readlink /proc/$(systemctl show --value -p MainPID rivven-node)/exe)" = /usr/local/bin/rivven-node ]'
    done
    serving
}

# A backup cannot have later writes, so the client stops writing. It keeps its lock.
last_backup() {
    touch client/quiet
    retry grep '^rests' logs/client
    retry is_copied_since "$(date +%s)"
    [ -z "$(grep -r year/ bucket)" ]
    kept_the_lock
}

lose_everything() {
    age_the_copy
    for host in node1 node2 node3; do lose-host $host; done
    for host in node1 node2 node3; do new-host $host; done
    prepare 1 2 3
    retry grep '^lost' logs/client
}

restore() {
    page restore.md 'tar -C /etc -x'
    healthy
}

nothing_is_missing() {
    [ "$(ssh node3 rivven-node kv get greeting)" = hello ]
    written | sort >acknowledged
    [ "$(wc -l <acknowledged)" -ge 50 ]
    ssh node2 rivven-node kv list year/ >keys
    ssh node3 rivven-node consume year --group audit --exit >records
    for found in keys records; do
        missing=$(grep -o 'year/[0-9]*' $found | sort -u | comm -13 - acknowledged)
        [ -z "$missing" ] || fail "$found are missing:" $missing
    done
    rm client/quiet
    retry has_written $(($(wc -l <acknowledged) + 6))
    tokens=$(sed -n 's/^holds //p' logs/client)
    set -- $tokens
    [ $# = 2 ] && [ "$2" -gt "$1" ] || fail "the fencing tokens are" $tokens
    [ -z "$(grep '^distrusts' logs/client)" ]
    monitor
}

summary() {
    echo "all $(wc -l <acknowledged) keys and records are back; the lock was lost only in the disaster"
}

# State of the hosts, after a failure.
report() {
    tail logs/*
    for host in node1 node2 node3 node4; do
        echo "==> $host <=="
        ssh $host 'tail -n 20 /var/log/services; rivven-node status' 2>&1 || true
    done
}

# Prints the first code block that contains a text. Arguments: page of the guide, and the text.
block() {
    awk -v text="$2" '
        /^```/ && is_inside && index(block, text) { printf "%s", block; is_found = 1; exit }
        /^```/ { is_inside = !is_inside; block = ""; next }
        { block = block $0 "\n" }
        END { exit !is_found }' "docs/operating/$1" || fail "$1 has no block with: $2"
}

# Runs that block.
page() {
    commands=$(block "$@")
    sh -euc "$commands" || fail "these commands of $1 have failed:
$commands"
}

# Runs a command until the machine ends. Arguments: name of its log, and the command.
serve() {
    log=logs/$1
    shift
    setsid "$@" >"$log" 2>&1 </dev/null &
}

# Repeats a command until it succeeds, for at most 150 s.
retry() {
    deadline=$(($(date +%s) + 150))
    until "$@" >logs/retry 2>&1; do
        [ "$(date +%s)" -lt $deadline ] || fail "this never succeeded: $*"
        sleep 0.5
    done
}

fail() {
    echo "$@" >&2
    exit 1
}

# Whether a command succeeds and prints a text. Arguments: the text, and the command.
prints() {
    text=$1
    shift
    "$@" >logs/printed 2>&1 && grep "$text" logs/printed
}

# Prepares the bare hosts with these ids as the guide says. Node 1 also gets rclone.
prepare() {
    for id; do
        retry ssh "node$id" systemctl is-system-running
        if [ "$id" = 1 ]; then
            ssh node1 'cat >/usr/local/bin/rclone; chmod 755 /usr/local/bin/rclone' <"$TOOLS/bin/rclone"
        fi
    done
    commands=$(block install.md useradd)
    sh -euc "$(printf '%s\n' "$commands" | sed "s/ in 1 2 3;/ in $*;/")"
}

# Makes the copy of /etc/rivven look months old: its certificate has expired, and node 1 has changed its key since.
age_the_copy() {
    mkdir aged
    tar -C aged -xf rivven-etc.tar
    LD_PRELOAD=/usr/lib/$(uname -m)-linux-gnu/faketime/libfaketimeMT.so.1 FAKETIME=-500d \
        rivven-node cert issue --ca aged/rivven/ca --node 1 --host node1
    prints 'will expire' sh -c '! openssl x509 -checkend 0 -noout -in aged/rivven/ca/node-1/node.pem'
    cp aged/rivven/ca/node-1/node.pem aged/rivven/ca/node-1/node.key aged/rivven/tls
    tar -C aged -rf rivven-etc.tar --owner rivven --group rivven rivven/tls/node.pem rivven/tls/node.key
    rm -r aged
}

# Gives the client a file of authorities.
trust() {
    cp "$1" client/ca.new
    mv client/ca.new client/ca.pem
}

written() {
    sed -n 's/^wrote //p' logs/client
}

has_written() {
    [ "$(written | wc -l)" -ge "$1" ]
}

kept_the_lock() {
    if grep -E '^(lost|distrusts|Traceback)' logs/client; then fail "the client has failed"; fi
}

# Waits until the client has made further writes, which take it to every node behind the load balancer.
working() {
    kept_the_lock
    retry has_written $(($(written | wc -l) + 6))
    kept_the_lock
}

# Checks that curl can verify a host by its name.
answers() {
    retry curl --fail --silent --show-error --cacert client/ca.pem "https://$1:9640/readyz"
}

healthy() {
    retry prints 'survives 1 more' ssh node2 rivven-node status
}

serving() {
    healthy
    for host in node1 node2 node3; do answers $host; done
    working
}

# Whether the keys and the records were saved and copied after a time in seconds since 1970.
is_copied_since() {
    ssh node2 rivven-node status -o json | python3 -c '
import json, sys
notes = json.load(sys.stdin)["backups"]
keys, records, copy = (max(note["taken_s"] or 0 for note in notes if note["kind"] == kind) for kind in sys.argv[2:])
sys.exit(not int(sys.argv[1]) < keys <= records <= copy)' "$1" keys records copy
}
