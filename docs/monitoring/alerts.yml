# Alert rules for Prometheus. Each description names the command or the page that mends the cause.
#
# Nodes see the cluster differently after a failure, and a node that is cut off reports all others as failed. Rules
# about the whole cluster therefore use the best value of all nodes.
groups:
  - name: rivven-cluster
    rules:
      - alert: RivvenNoQuorum
        expr: min by (job) (rivven_raft_no_quorum) == 1
        for: 30s
        labels:
          severity: critical
        annotations:
          summary: The cluster {{ $labels.job }} has lost its quorum, and nothing can be written
          description: >-
            Start the voters that `rivven-node status` names, or repair the network between them. Only if their disks
            are lost for good: docs/operating/recover.md.

      - alert: RivvenNoFailureTolerated
        expr: max by (job) (rivven_quorum_failures_tolerated) == 0 and max by (job) (rivven_quorum_voters) > 2
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: The cluster {{ $labels.job }} stops writing if one more voter fails
          description: >-
            Start the missing voters. `rivven-node member list` shows them; docs/operating/scale.md replaces one
            that is lost.

      - alert: RivvenPartitionsLeaderless
        expr: min by (job) (rivven_partitions_leaderless) > 0
        for: 1m
        labels:
          severity: critical
        annotations:
          summary: "{{ $value }} partitions of {{ $labels.job }} have no leader"
          description: >-
            Start the nodes that have their in-sync replicas: `rivven-node topic list NAME` shows them. If these disks
            are lost, an unclean election accepts the loss: docs/operating/recover.md.

      - alert: RivvenPartitionsUnderReplicated
        expr: min by (job) (rivven_partitions_under_replicated) > 0
        for: 15m
        labels:
          severity: warning
        annotations:
          summary: "{{ $value }} partitions of {{ $labels.job }} lack in-sync replicas"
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
        expr: max by (job, resource) (rivven_state_used / (rivven_state_limit > 0)) > 0.8
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: "Clients of {{ $labels.job }} have used {{ $value | humanizePercentage }} of the {{ $labels.resource }}"
          description: >-
            At 100 % they can add nothing more. `rivven-node quota list` shows who uses them: docs/operating/quotas.md.

      - alert: RivvenElections
        expr: max by (job) (changes(rivven_raft_term[15m])) > 3
        labels:
          severity: warning
        annotations:
          summary: The cluster {{ $labels.job }} has elected {{ $value }} Raft leaders within 15 minutes
          description: >-
            Disks or connections between voters are too slow for the election timeout: `rivven-node doctor` measures
            them. Choose `profile: wan` for voters that are far apart: docs/operating/settings.md.

      - alert: RivvenBackupOverdue
        expr: time() - (max by (job, kind) (rivven_backup_due_timestamp_seconds) > 0) > 0
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: The backup of {{ $labels.job }} is overdue ({{ $labels.kind }})
          description: >-
            `rivven-node status` names the node or the job that should have made it: docs/operating/back-up.md.

      - alert: RivvenBackupVolumeLow
        expr: min by (job) (rivven_backup_needed_bytes - rivven_backup_free_bytes) > 0
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: The coming backups of {{ $labels.job }} lack {{ $value | humanize1024 }}B
          description: >-
            `rivven-node status` names the volume. Enlarge it, or keep fewer backups: docs/operating/back-up.md.

  - name: rivven-node
    rules:
      - alert: RivvenNodeDown
        expr: up{job="rivven"} == 0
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
        expr: sum by (job, topic) (min_over_time(rivven_stream_lag_records[10m])) > 10000
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: Followers of the topic {{ $labels.topic }} lack {{ $value | humanize }} records
          description: >-
            A replica is being copied, or its disk or link is too slow. `rivven-node status` names the node.

      - alert: RivvenGroupLagGrows
        expr: >-
          sum by (job, group) (rivven_group_lag_records) > 10000
          and sum by (job, group) (rivven_group_lag_records) > sum by (job, group) (rivven_group_lag_records offset 10m)
        for: 15m
        labels:
          severity: warning
        annotations:
          summary: The group {{ $labels.group }} is {{ $value | humanize }} records behind, and falls further
          description: >-
            `rivven-node group describe` shows the partitions and their owners. Start further consumers, or delete a
            group that nobody uses.
