# A cluster of rivven nodes. docs/kubernetes.md explains it.
apiVersion: v1
kind: ConfigMap
metadata:
  name: rivven
  labels: { app.kubernetes.io/name: rivven }
data:
  rivven.yaml: |
    cluster:
      node_id: from-hostname # pod rivven-0 is node 1
      data_dir: /var/lib/rivven
      tls_dir: /run/rivven
      tcp_clients: true # for `kubectl port-forward` and load balancers
      tls:
        renewal: manual # the container `renewal` does it, so the node needs no key of the authority
      raft:
        founders: 3 # pods 0 to 2 found the cluster after `rivven-node found`, all others join after `member add`
        peers: ["rivven:9093"]
        replace: auto # a pod with a new volume takes its place again
      records:
        enabled: true
      admin:
        health_address: "0.0.0.0:9641"
---
apiVersion: v1
kind: Service
metadata:
  name: rivven
  labels: { app.kubernetes.io/name: rivven }
spec:
  clusterIP: None
  publishNotReadyAddresses: true # pods are ready only after they have found each other
  selector: { app.kubernetes.io/name: rivven }
  ports:
    - { name: rivven, port: 9093, protocol: UDP }
    - { name: clients, port: 9093, protocol: TCP } # for clients over TCP, as behind a load balancer
    - { name: gossip, port: 7946, protocol: UDP }
    - { name: health, port: 9641, protocol: TCP }
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: rivven
  labels: { app.kubernetes.io/name: rivven }
spec:
  maxUnavailable: 1
  selector: { matchLabels: { app.kubernetes.io/name: rivven } }
---
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: rivven
  labels: { app.kubernetes.io/name: rivven }
spec:
  replicas: 3
  serviceName: rivven
  podManagementPolicy: Parallel # the founders wait for each other
  selector: { matchLabels: { app.kubernetes.io/name: rivven } }
  template:
    metadata:
      labels: { app.kubernetes.io/name: rivven }
      annotations:
        prometheus.io/scrape: "true"
        prometheus.io/port: "9641"
        kubectl.kubernetes.io/default-container: rivven
    spec:
      automountServiceAccountToken: false
      enableServiceLinks: false
      terminationGracePeriodSeconds: 60 # on SIGTERM a node hands over its work, so there is no preStop hook
      topologySpreadConstraints:
        - topologyKey: topology.kubernetes.io/zone
          maxSkew: 1
          whenUnsatisfiable: ScheduleAnyway
          labelSelector: { matchLabels: { app.kubernetes.io/name: rivven } }
        - topologyKey: kubernetes.io/hostname
          maxSkew: 1
          whenUnsatisfiable: ScheduleAnyway
          labelSelector: { matchLabels: { app.kubernetes.io/name: rivven } }
      securityContext:
        runAsNonRoot: true
        runAsUser: 1000
        runAsGroup: 1000
        fsGroup: 1000
        fsGroupChangePolicy: OnRootMismatch
        seccompProfile: { type: RuntimeDefault }
      # Do not set shareProcessNamespace: the node could then read the files of the container `renewal`.
      initContainers:
        - name: certificate # creates the certificate before the node starts
          image: rivven-node:0.2.0
          args: [cert, renew, --config, /etc/rivven/rivven.yaml, --ca-key, /etc/rivven-ca/tls.key]
          resources:
            requests: { cpu: 10m, memory: 64Mi }
            limits: { memory: 64Mi }
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: { drop: [ALL] }
          volumeMounts:
            - { name: authority, mountPath: /etc/rivven-ca, readOnly: true }
            - { name: own-certificate, mountPath: /run/rivven }
            - { name: config, mountPath: /etc/rivven, readOnly: true }
      containers:
        - name: rivven
          image: rivven-node:0.2.0
          args: [run, --config, /etc/rivven/rivven.yaml]
          env:
            - name: RIVVEN_CLUSTER__ZONE # empty before Kubernetes 1.35, which copies the label from the machine
              valueFrom: { fieldRef: { fieldPath: "metadata.labels['topology.kubernetes.io/zone']" } }
          ports:
            - { name: rivven, containerPort: 9093, protocol: UDP }
            - { name: clients, containerPort: 9093, protocol: TCP }
            - { name: gossip, containerPort: 7946, protocol: UDP }
            - { name: health, containerPort: 9641 }
          livenessProbe: { httpGet: { path: /livez, port: health }, timeoutSeconds: 5 }
          readinessProbe: { httpGet: { path: /readyz, port: health }, periodSeconds: 2, timeoutSeconds: 2 }
          resources:
            requests: { cpu: 250m, memory: 1Gi } # equal to the limit, on which the node relies
            limits: { memory: 1Gi } # holds a state of 384 MiB; the cluster refuses more
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: { drop: [ALL] }
          volumeMounts:
            - { name: data, mountPath: /var/lib/rivven }
            - { name: own-certificate, mountPath: /run/rivven, readOnly: true } # the node cannot choose what is signed
            - { name: config, mountPath: /etc/rivven, readOnly: true }
        - name: renewal # renews the certificate; listens on no port
          image: rivven-node:0.2.0
          args: [cert, renew, --config, /etc/rivven/rivven.yaml, --ca-key, /etc/rivven-ca/tls.key, --watch]
          resources:
            requests: { cpu: 10m, memory: 64Mi }
            limits: { memory: 64Mi }
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: { drop: [ALL] }
          volumeMounts:
            - { name: authority, mountPath: /etc/rivven-ca, readOnly: true }
            - { name: own-certificate, mountPath: /run/rivven }
            - { name: config, mountPath: /etc/rivven, readOnly: true }
      volumes:
        - { name: own-certificate, emptyDir: { medium: Memory, sizeLimit: 1Mi } }
        - { name: config, configMap: { name: rivven } }
        - { name: authority, secret: { secretName: rivven-ca, defaultMode: 0440 } }
  volumeClaimTemplates:
    - metadata: { name: data }
      spec:
        accessModes: [ReadWriteOnce]
        resources: { requests: { storage: 10Gi } } # four times the memory for log and snapshots, and the rest for records
