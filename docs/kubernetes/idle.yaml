# Patch of the StatefulSet: its pods have their volumes, but run no node. docs/kubernetes.md explains it.
spec:
  template:
    spec:
      containers:
        - { name: rivven, args: [idle], livenessProbe: null, readinessProbe: null }
