# Functions of the steps. The machine resolves names as a pod does.
as_client() { rivven-node "$@" --server rivven:9093 --tls-dir client; }
kv() { as_client kv "$@"; }
found() {
    timeout 90 sh -c 'until kubectl exec rivven-0 -- rivven-node found --data-dir /var/lib/rivven; do sleep 0.2; done'
}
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

# Prints the process number of a container. Arguments: the pod, and the name of the container.
process_of() {
    container=$(kubectl get pod "$1" --output jsonpath="{.status.containerStatuses[?(@.name=='$2')].containerID}")
    ctr --namespace k8s.io task list | awk -v id="${container#containerd://}" '$1 == id { print $2 }'
}
# Chooses the pod that `api` and `anonymous` ask.
choose() {
    process=$(process_of "$1" rivven)
    token=$(cat "/proc/$process/root/var/lib/rivven/admin.token")
}
# Calls the HTTP API, which listens only inside the pod. Arguments: the path, and options of curl.
api() {
    path=$1
    shift
    nsenter --target "$process" --net curl --silent --show-error --fail-with-body --max-time 10 --noproxy '*' \
        --header "Authorization: Bearer $token" "$@" "http://127.0.0.1:9640/v1/$path"
}
# Calls a port and path as another container of the pod, without a token. Prints the status, and keeps the answer.
anonymous() {
    nsenter --target "$process" --net curl --silent --max-time 10 --noproxy '*' \
        --output logs/answer --write-out '%{http_code}' "http://127.0.0.1:$1"
}
# Prints the files with the authority's key that the process $1 can see.
key_files() {
    line=$(kubectl get secret rivven-ca -o jsonpath='{.data.tls\.key}' | base64 --decode | sed -n 2p)
    grep --recursive --files-with-matches --fixed-strings -e "$line" \
        "/proc/$1/root/etc" "/proc/$1/root/run" "/proc/$1/root/var" || true
}
# Prints the codes of the notes of `doctor` about open access, each with its nodes.
open_access() {
    kubectl exec rivven-0 -- rivven-node doctor --output json >logs/doctor || true
    jq --raw-output '"measured \(.measured)",
        (.checks[] | select(.code | . == "authority-key") | "\(.code) \(.nodes)")' logs/doctor | xargs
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
