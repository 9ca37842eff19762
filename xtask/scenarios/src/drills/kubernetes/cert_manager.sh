# Installs the objects of `kubectl apply -k docs/kubernetes`, and does the work of cert-manager and of Kubernetes 1.35.
kubectl kustomize docs/kubernetes >objects.yaml
kubectl patch --local --filename objects.yaml --type merge --patch '{}' --output json >objects.json

# The authority has the fields and encodings of cert-manager.
certificate() { jq --exit-status --raw-output "select(.kind == \"Certificate\") | .spec.$1" objects.json; }
secret=$(certificate secretName)
name=$(certificate commonName)
uri=$(certificate 'uris[0]')
cat >authority.cnf <<EOF
[req]
prompt = no
string_mask = nombstr
distinguished_name = subject
x509_extensions = extensions
[subject]
CN = $name
[extensions]
keyUsage = critical, digitalSignature, keyEncipherment, keyCertSign
basicConstraints = critical, CA:TRUE
subjectKeyIdentifier = hash
subjectAltName = URI:$uri
EOF
mkdir secret
openssl ecparam -name prime256v1 -genkey -noout -out secret/tls.key
openssl req -x509 -days 3650 -config authority.cnf -key secret/tls.key -out secret/tls.crt
cp secret/tls.crt secret/ca.crt
kubectl create secret generic "$secret" --type kubernetes.io/tls --from-file secret

# Kubernetes 1.35 labels a pod with its zone before it starts. Here a scheduling gate holds each new pod back until it
# has that label. The last status of a deleted pod is visible only to a watch, so the same loop records it.
watch_pods() {
    last='.object.status.containerStatuses[*]'
    fields="{.type} {.object.metadata.name} {$last.restartCount} {$last.state.terminated.exitCode}{\"\\n\"}"
    kubectl get pods --watch --output-watch-events --output "jsonpath=$fields" |
        while read -r event pod numbers; do
            case $event in
            ADDED)
                patch=$(jq --null-input --arg zone "zone-$((${pod#rivven-} % 3))" '
                    { metadata: { labels: { "topology.kubernetes.io/zone": $zone } }, spec: { schedulingGates: null } }')
                kubectl patch pod "$pod" --type merge --patch "$patch"
                ;;
            DELETED) echo "$pod, restarts and exit statuses of its containers: $numbers" >>logs/exits ;;
            esac
        done
}
: >logs/exits
# The step ends only once no process has its output open.
(
    exec >logs/watch 2>&1
    watch_pods
) &

jq 'select(.apiVersion != "cert-manager.io/v1")
    | if .kind == "StatefulSet" then .spec.template.spec.schedulingGates = [{ name: "zone" }] else . end' \
    objects.json >gated.json
kubectl apply --filename gated.json
