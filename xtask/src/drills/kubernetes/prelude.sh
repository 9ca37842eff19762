# Functions of the steps. The machine resolves names as a pod does.
kv() { rivven-node kv "$@" --server rivven:9093 --tls-dir client; }
healthy() {
    kubectl rollout status statefulset/rivven --timeout 90s
    timeout 60 sh -c 'until kubectl exec rivven-0 -- rivven-node status; do sleep 0.2; done'
    [ "$(kv get place)" = kept ]
}
stop() {
    kubectl scale statefulset rivven --replicas 0
    kubectl wait --for=delete pods -l app.kubernetes.io/name=rivven --timeout 90s
}

# Repeats a command until it succeeds, for at most 30 s.
retry() {
    deadline=$(($(date +%s) + 30))
    until "$@"; do
        [ "$(date +%s)" -lt "$deadline" ] || return 1
        sleep 0.2
    done
}

# Chooses the pod that `api` asks.
choose() {
    container=$(kubectl get pod "$1" --output jsonpath='{.status.containerStatuses[0].containerID}')
    process=$(ctr --namespace k8s.io task list | awk -v id="${container#containerd://}" '$1 == id { print $2 }')
    token=$(cat "/proc/$process/root/var/lib/rivven/admin.token")
}
# Calls the HTTP API, which listens only inside the pod. Arguments: the path, and options of curl.
api() {
    path=$1
    shift
    nsenter --target "$process" --net curl --silent --show-error --fail-with-body --max-time 10 --noproxy '*' \
        --header "Authorization: Bearer $token" "$@" "http://127.0.0.1:9640/v1/$path"
}

# Succeeds if exactly the first $1 pods are live members, each in its zone, and the leader has nothing left to change.
are_members() {
    api membership >logs/membership &&
        jq --exit-status --argjson pods "$1" '
            [.members[] | select(.lives) | [.node_id, .zone]] == [range($pods) | [. + 1, "zone-\(. % 3)"]]
            and .next == null' logs/membership
}
# Waits until $1 pods are ready members, and writes the key $2.
write_with() {
    kubectl rollout status statefulset/rivven --timeout 60s
    choose rivven-0
    retry are_members "$1"
    api "kv/$2" --request PUT --data-binary kept
}
