# Keeps a rollout from stopping a ready pod while another pod is not ready. Needs Kubernetes 1.30.
#
# A StatefulSet with `podManagementPolicy: Parallel` waits only for the pods that it has replaced, and ignores the
# PodDisruptionBudget. It repeats a refused deletion as soon as a pod changes.
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicy
metadata:
  name: rivven-rollout
  labels: { app.kubernetes.io/name: rivven }
spec:
  failurePolicy: Ignore
  paramKind: { apiVersion: apps/v1, kind: StatefulSet }
  matchConstraints:
    objectSelector: { matchLabels: { app.kubernetes.io/name: rivven } }
    resourceRules: [{ apiGroups: [""], apiVersions: [v1], resources: [pods], operations: [DELETE] }]
  matchConditions:
    - name: by-the-statefulset # people, evictions and the kubelet are not held up
      expression: >-
        request.userInfo.username in
        ['system:serviceaccount:kube-system:statefulset-controller', 'system:kube-controller-manager']
    - name: of-a-ready-pod
      expression: >-
        !has(oldObject.metadata.deletionTimestamp) && has(oldObject.status.conditions) &&
        oldObject.status.conditions.exists(c, c.type == 'Ready' && c.status == 'True')
  variables:
    - name: is_not_replaced # the StatefulSet is scaled down or deleted
      expression: >-
        has(params.metadata.deletionTimestamp) ||
        int(oldObject.metadata.labels['apps.kubernetes.io/pod-index']) >= params.spec.replicas
  validations:
    - expression: >-
        variables.is_not_replaced ||
        (has(params.status.readyReplicas) && params.status.readyReplicas >= params.spec.replicas)
      message: the rollout waits until all pods are ready; delete a pod by hand if it needs the update to start
---
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicyBinding
metadata:
  name: rivven-rollout
  labels: { app.kubernetes.io/name: rivven }
spec:
  policyName: rivven-rollout
  validationActions: [Deny]
  paramRef: { name: rivven, parameterNotFoundAction: Allow } # the StatefulSet in the namespace of the pod
