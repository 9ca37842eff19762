# Builds the image as docs/kubernetes.md says, and gives it to the cluster.
#
# Arguments: the program, its name in the Dockerfile, and the Dockerfile.
mkdir -p /etc/containers dist libraries pause
echo '{ "default": [{ "type": "insecureAcceptAnything" }] }' >/etc/containers/policy.json
printf '[engine]\nhelper_binaries_dir = ["%s"]\n' "$TOOLS/lib/podman" >/etc/containers/containers.conf
image() { buildah --root "$PWD/images" --storage-driver vfs "$@"; }

cp "$1" "dist/$2"
image build --quiet --file "$3" --tag rivven-node:0.2.0 dist

# Copies the libraries of a program. A static one has none.
copy_libraries() {
    for file in $(ldd "$1" | grep -o '/[^ ]*\.so[^ ]*'); do install -D "$file" "$2$file"; done
}
copy_libraries "$1" libraries
# Kubernetes needs another program, which keeps the namespaces of a pod.
copy_libraries /usr/bin/sleep pause
install -D /usr/bin/sleep pause/usr/bin/sleep

# Arguments: the image to start from, further instructions, the directory with the files to add, and a name.
add() {
    printf 'FROM %s\nCOPY . /\n%s\n' "$1" "$2" | image build --quiet --file - --tag "$4" "$3"
    image push --quiet --disable-compression "$4" "oci-archive:image.tar:$4"
    ctr --namespace k8s.io image import image.tar
    rm image.tar
}
add rivven-node:0.2.0 '' libraries docker.io/library/rivven-node:0.2.0
add scratch 'ENTRYPOINT ["/usr/bin/sleep", "infinity"]' pause localhost/pause:1
