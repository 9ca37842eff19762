# Image with nothing but the static program, from the files of `cargo xtask dist`:
#   docker build --file docs/kubernetes/Dockerfile --tag rivven-node:0.2.0 target/dist-files
FROM scratch
ARG TARGETARCH
COPY rivven-node-linux-${TARGETARCH} /usr/bin/rivven-node
USER 1000:1000
ENTRYPOINT ["/usr/bin/rivven-node"]
