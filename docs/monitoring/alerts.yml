# Alert rules for Prometheus. Each description names the command or the page that mends the cause.
#
# Nodes see the cluster differently after a failure, and a node that is cut off reports all others as failed. Rules
# about the whole cluster therefore use the best value of all nodes.
#
# The rules work under any job name, and with several clusters in one job. alerts.test.yml makes each of them fire.
groups:
  - name: rivven-cluster
    rules:
      # 1 for each target that is a node, with the id of its cluster. A node that stops answering keeps its series
      # while it is a target. The last line finds nodes that have never answered, by the labels of the shipped
      # configurations.
      - record: rivven:node
        expr: >-
          group by (job, namespace, instance, cluster_id) (rivven_cluster_info)
          or on (job, instance) (topk by (job, instance) (1, last_over_time(rivven:node[1d])) and on (job, instance) up == 0)
          or on (job, instance) group by (job, namespace, instance) (up{job="rivven"} or up{app_kubernetes_io_name="rivven"})

      # A target that now reports another id has not vanished. A single cluster stays reported for longer than a day.
      - alert: RivvenClusterVanished
        expr: >-
          group by (job, namespace, cluster_id) (
          last_over_time(rivven:node{cluster_id!=""}[1d]) unless on (job, instance) rivven:node)
          unless on (cluster_id) rivven:node
          or on () absent(rivven:node)
        for: 5m
        labels:
          severity: critical
        annotations:
          summary: Prometheus has no target of the cluster {{ $labels.cluster_id }}
          description: >-
            No other alert can fire for it. Check that its nodes exist, and that Prometheus discovers them. If you have
            removed the cluster, silence this alert for a day.

      # The rules below need the series of a node that answers. A target that has never answered has no cluster id, and
      # counts only if no node of its job and namespace answers.
      - alert: RivvenClusterDown
        expr: >-
          max by (job, namespace, cluster_id) (up * on (job, instance) group_left (cluster_id) rivven:node{cluster_id!=""}) == 0
          or on (job, namespace) max by (job, namespace) (up and on (job, instance) rivven:node) == 0
        for: 1m
        labels:
          severity: critical
        annotations:
          summary: No node of the cluster {{ or $labels.namespace $labels.job }} answers
          description: >-
            Start the nodes, and read their logs. If they run, repair the network between them and Prometheus.

      - alert: RivvenNoQuorum
        expr: >-
          min by (job, namespace, cluster_id) (
          rivven_raft_no_quorum * on (job, instance) group_left (cluster_id) rivven:node) == 1
        for: 30s
        labels:
          severity: critical
        annotations:
          summary: The cluster {{ or $labels.namespace $labels.job }} has lost its quorum, and nothing can be written
          description: >-
            Start the voters that `rivven-node status` names, or repair the network between them. Only if their disks
            are lost for good: docs/operating/recover.md.

      - alert: RivvenNoFailureTolerated
        expr: >-
          max by (job, namespace, cluster_id) (
          rivven_quorum_failures_tolerated * on (job, instance) group_left (cluster_id) rivven:node) == 0
          and max by (job, namespace, cluster_id) (
          rivven_quorum_voters * on (job, instance) group_left (cluster_id) rivven:node) > 2
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: The cluster {{ or $labels.namespace $labels.job }} stops writing if one more voter fails
          description: >-
            Start the missing voters. `rivven-node member list` shows them; docs/operating/scale.md replaces one
            that is lost.

      - alert: RivvenPartitionsLeaderless
        expr: >-
          min by (job, namespace, cluster_id) (
          rivven_partitions_leaderless * on (job, instance) group_left (cluster_id) rivven:node) > 0
        for: 1m
        labels:
          severity: critical
        annotations:
          summary: "{{ $value }} partitions of {{ or $labels.namespace $labels.job }} have no leader"
          description: >-
            Start the nodes that have their in-sync replicas: `rivven-node topic list NAME` shows them. If these disks
            are lost, an unclean election accepts the loss: docs/operating/recover.md.

      - alert: RivvenPartitionsUnderReplicated
        expr: >-
          min by (job, namespace, cluster_id) (
          rivven_partitions_under_replicated * on (job, instance) group_left (cluster_id) rivven:node) > 0
        for: 15m
        labels:
          severity: warning
        annotations:
          summary: "{{ $value }} partitions of {{ or $labels.namespace $labels.job }} lack in-sync replicas"
          description: >-
            `rivven-node node list` shows nodes that are down. Start them, or move their replicas away with
            `rivven-node rebalance start --replace-down`.

      - alert: RivvenReplicasDiffer
        expr: rivven_raft_replicas_differ == 1
        labels:
          severity: critical
        annotations:
          summary: The replicated state of {{ $labels.instance }} differs from that of the other nodes
          description: >-
            Rebuild the node with `rivven-node member replace`. Without a majority against it, back up every node first:
            `replicas-differ` in docs/errors.md.

      - alert: RivvenStateNearlyFull
        expr: >-
          max by (job, namespace, cluster_id, resource) (
          rivven_state_used / (rivven_state_limit > 0) * on (job, instance) group_left (cluster_id) rivven:node) > 0.8
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: "Clients of {{ or $labels.namespace $labels.job }} have used {{ $value | humanizePercentage }} of the {{ $labels.resource }}"
          description: >-
            At 100 % they can add nothing more. `rivven-node quota list` shows who uses them: docs/operating/quotas.md.

      - alert: RivvenElections
        expr: >-
          max by (job, namespace, cluster_id) (
          changes(rivven_raft_term[15m]) * on (job, instance) group_left (cluster_id) rivven:node) > 3
        labels:
          severity: warning
        annotations:
          summary: The cluster {{ or $labels.namespace $labels.job }} has elected {{ $value }} Raft leaders within 15 minutes
          description: >-
            Disks or connections between voters are too slow for the election timeout: `rivven-node doctor` measures
            them. Choose `profile: wan` for voters that are far apart: docs/operating/settings.md.

      - alert: RivvenBackupOverdue
        expr: >-
          time() - (max by (job, namespace, cluster_id, kind) (
          rivven_backup_due_timestamp_seconds * on (job, instance) group_left (cluster_id) rivven:node) > 0) > 0
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: The backup of {{ or $labels.namespace $labels.job }} is overdue ({{ $labels.kind }})
          description: >-
            `rivven-node status` names the node or the job that should have made it: docs/operating/back-up.md.

      - alert: RivvenBackupVolumeLow
        expr: >-
          min by (job, namespace, cluster_id) (
          (rivven_backup_needed_bytes - rivven_backup_free_bytes) * on (job, instance) group_left (cluster_id) rivven:node) > 0
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: The coming backups of {{ or $labels.namespace $labels.job }} lack {{ $value | humanize1024 }}B
          description: >-
            `rivven-node status` names the volume. Enlarge it, or keep fewer backups: docs/operating/back-up.md.

  - name: rivven-node
    rules:
      - alert: RivvenNodeDown
        expr: (up == 0) * on (job, instance) group_left (cluster_id) rivven:node
        for: 2m
        labels:
          severity: warning
        annotations:
          summary: The node {{ $labels.instance }} does not answer
          description: >-
            Start its process again, and read its log. `rivven-node status` on another node shows the rest of the
            cluster.

      - alert: RivvenNodeNotReady
        expr: rivven_node_ready == 0
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: The node {{ $labels.instance }} runs, but cannot serve
          description: >-
            `curl http://{{ $labels.instance }}/readyz` shows which check fails, and `rivven-node status` the remedy.

      - alert: RivvenNodeProblem
        expr: rivven_node_problem == 1
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: "The node {{ $labels.instance }} has the problem `{{ $labels.code }}`"
          description: >-
            `rivven-node status` shows cause and remedy; docs/errors.md explains the code.

      - alert: RivvenCertificateExpires
        # Members renew certificates of 30 days 10 days before they expire.
        expr: rivven_certificate_expiry_timestamp_seconds - time() < 7 * 86400
        for: 1h
        labels:
          severity: warning
        annotations:
          summary: The certificate of {{ $labels.instance }} expires in {{ $value | humanizeDuration }}
          description: >-
            Start a member that issues certificates, or replace `node.pem`: docs/operating/secure.md.

      - alert: RivvenDiskSpace
        expr: rivven_disk_free_bytes / rivven_disk_size_bytes < 0.1
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: The disk of {{ $labels.instance }} has {{ $value | humanizePercentage }} of its space left
          description: >-
            Free some space or enlarge the disk; a node with a full disk takes no part in the cluster:
            docs/operating/troubleshoot.md.

      - alert: RivvenDiskSlow
        expr: histogram_quantile(0.99, rate(rivven_raft_log_sync_seconds_bucket[5m])) > 0.25
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: The disk of {{ $labels.instance }} needs {{ $value | humanizeDuration }} to sync a write
          description: >-
            `rivven-node doctor` compares the disks of all nodes with the election timeout. Move the data directory to a
            faster disk, or other programs away from this one.

  # Only nodes that store records report these metrics.
  - name: rivven-streams
    rules:
      - alert: RivvenStoreSpace
        expr: rivven_stream_disk_free_bytes / rivven_stream_disk_size_bytes < 0.1
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: The records of {{ $labels.instance }} have {{ $value | humanizePercentage }} of their disk left
          description: >-
            Enlarge the disk, or lower `retention-time` or `retention-size` of the topics: docs/operating/streams.md.

      - alert: RivvenFollowersLag
        expr: >-
          sum by (job, namespace, cluster_id, topic) (
          min_over_time(rivven_stream_lag_records[10m]) * on (job, instance) group_left (cluster_id) rivven:node) > 10000
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: Followers of the topic {{ $labels.topic }} lack {{ $value | humanize }} records
          description: >-
            A replica is being copied, or its disk or link is too slow. `rivven-node status` names the node.

      - alert: RivvenGroupLagGrows
        expr: >-
          sum by (job, namespace, cluster_id, group) (
          rivven_group_lag_records * on (job, instance) group_left (cluster_id) rivven:node)
          > sum by (job, namespace, cluster_id, group) (
          rivven_group_lag_records offset 10m * on (job, instance) group_left (cluster_id) rivven:node offset 10m)
          > 10000
        for: 15m
        labels:
          severity: warning
        annotations:
          summary: The group {{ $labels.group }} is {{ $value | humanize }} records behind, and falls further
          description: >-
            `rivven-node group describe` shows the partitions and their owners. Start further consumers, or delete a
            group that nobody uses.
