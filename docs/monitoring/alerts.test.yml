# Makes each rule of alerts.yml fire: `promtool test rules alerts.test.yml`.
#
# The nodes a1 and a2 form the cluster `sick`. The node b1 forms the cluster `well`, in the same job, and hides nothing.
rule_files: [alerts.yml]
evaluation_interval: 1m

tests:
  - name: faults of one cluster beside a healthy one
    interval: 1m
    input_series:
      - { series: 'rivven_cluster_info{job="pods", instance="a1", cluster_id="sick"}', values: 1x90 }
      - { series: 'rivven_cluster_info{job="pods", instance="b1", cluster_id="well"}', values: 1x90 }
      - { series: 'rivven_raft_no_quorum{job="pods", instance="a1"}', values: 1x90 }
      - { series: 'rivven_raft_no_quorum{job="pods", instance="b1"}', values: 0x90 }
      - { series: 'rivven_quorum_failures_tolerated{job="pods", instance="a1"}', values: 0x90 }
      - { series: 'rivven_quorum_failures_tolerated{job="pods", instance="b1"}', values: 1x90 }
      - { series: 'rivven_quorum_voters{job="pods", instance="a1"}', values: 3x90 }
      - { series: 'rivven_quorum_voters{job="pods", instance="b1"}', values: 3x90 }
      - { series: 'rivven_partitions_leaderless{job="pods", instance="a1"}', values: 2x90 }
      - { series: 'rivven_partitions_leaderless{job="pods", instance="b1"}', values: 0x90 }
      - { series: 'rivven_partitions_under_replicated{job="pods", instance="a1"}', values: 2x90 }
      - { series: 'rivven_partitions_under_replicated{job="pods", instance="b1"}', values: 0x90 }
      - { series: 'rivven_state_used{job="pods", instance="a1", resource="keys"}', values: 90x90 }
      - { series: 'rivven_state_used{job="pods", instance="b1", resource="keys"}', values: 10x90 }
      - { series: 'rivven_state_limit{job="pods", instance="a1", resource="keys"}', values: 100x90 }
      - { series: 'rivven_state_limit{job="pods", instance="b1", resource="keys"}', values: 100x90 }
      - { series: 'rivven_raft_term{job="pods", instance="a1"}', values: 1+1x90 }
      - { series: 'rivven_raft_term{job="pods", instance="b1"}', values: 1x90 }
      - { series: 'rivven_backup_due_timestamp_seconds{job="pods", instance="a1", kind="keys"}', values: 60x90 }
      - { series: 'rivven_backup_due_timestamp_seconds{job="pods", instance="b1", kind="keys"}', values: 99999x90 }
      - { series: 'rivven_backup_needed_bytes{job="pods", instance="a1"}', values: 200x90 }
      - { series: 'rivven_backup_needed_bytes{job="pods", instance="b1"}', values: 50x90 }
      - { series: 'rivven_backup_free_bytes{job="pods", instance="a1"}', values: 100x90 }
      - { series: 'rivven_backup_free_bytes{job="pods", instance="b1"}', values: 100x90 }
      - { series: 'rivven_stream_lag_records{job="pods", instance="a1", topic="orders"}', values: 20000x90 }
      - { series: 'rivven_stream_lag_records{job="pods", instance="b1", topic="orders"}', values: 0x90 }
      - { series: 'rivven_group_lag_records{job="pods", instance="a1", group="billing"}', values: 20000+100x90 }
      - { series: 'rivven_group_lag_records{job="pods", instance="b1", group="billing"}', values: 900000-1000x90 }
    promql_expr_test:
      - eval_time: 40m
        expr: group by (alertname, cluster_id, instance) (ALERTS{alertstate="firing"})
        exp_samples:
          - { labels: '{alertname="RivvenNoQuorum", cluster_id="sick"}', value: 1 }
          - { labels: '{alertname="RivvenNoFailureTolerated", cluster_id="sick"}', value: 1 }
          - { labels: '{alertname="RivvenPartitionsLeaderless", cluster_id="sick"}', value: 1 }
          - { labels: '{alertname="RivvenPartitionsUnderReplicated", cluster_id="sick"}', value: 1 }
          - { labels: '{alertname="RivvenStateNearlyFull", cluster_id="sick"}', value: 1 }
          - { labels: '{alertname="RivvenElections", cluster_id="sick"}', value: 1 }
          - { labels: '{alertname="RivvenBackupOverdue", cluster_id="sick"}', value: 1 }
          - { labels: '{alertname="RivvenBackupVolumeLow", cluster_id="sick"}', value: 1 }
          - { labels: '{alertname="RivvenFollowersLag", cluster_id="sick"}', value: 1 }
          - { labels: '{alertname="RivvenGroupLagGrows", cluster_id="sick"}', value: 1 }

  - name: faults of one node
    interval: 1m
    input_series:
      - { series: 'rivven_cluster_info{job="pods", instance="a1", cluster_id="sick"}', values: 1x90 }
      - { series: 'rivven_cluster_info{job="pods", instance="b1", cluster_id="well"}', values: 1x90 }
      - { series: 'rivven_raft_replicas_differ{job="pods", instance="a1"}', values: 1x90 }
      - { series: 'rivven_raft_replicas_differ{job="pods", instance="b1"}', values: 0x90 }
      - { series: 'rivven_node_ready{job="pods", instance="a1"}', values: 0x90 }
      - { series: 'rivven_node_ready{job="pods", instance="b1"}', values: 1x90 }
      - { series: 'rivven_node_problem{job="pods", instance="a1", code="disk-full"}', values: 1x90 }
      - { series: 'rivven_certificate_expiry_timestamp_seconds{job="pods", instance="a1"}', values: 86400x90 }
      - { series: 'rivven_certificate_expiry_timestamp_seconds{job="pods", instance="b1"}', values: 999999x90 }
      - { series: 'rivven_disk_free_bytes{job="pods", instance="a1"}', values: 5x90 }
      - { series: 'rivven_disk_free_bytes{job="pods", instance="b1"}', values: 50x90 }
      - { series: 'rivven_disk_size_bytes{job="pods", instance="a1"}', values: 100x90 }
      - { series: 'rivven_disk_size_bytes{job="pods", instance="b1"}', values: 100x90 }
      - { series: 'rivven_stream_disk_free_bytes{job="pods", instance="a1"}', values: 5x90 }
      - { series: 'rivven_stream_disk_free_bytes{job="pods", instance="b1"}', values: 50x90 }
      - { series: 'rivven_stream_disk_size_bytes{job="pods", instance="a1"}', values: 100x90 }
      - { series: 'rivven_stream_disk_size_bytes{job="pods", instance="b1"}', values: 100x90 }
      - { series: 'rivven_raft_log_sync_seconds_bucket{job="pods", instance="a1", le="0.1"}', values: 0x90 }
      - { series: 'rivven_raft_log_sync_seconds_bucket{job="pods", instance="b1", le="0.1"}', values: 0+60x90 }
      - { series: 'rivven_raft_log_sync_seconds_bucket{job="pods", instance="a1", le="1"}', values: 0+60x90 }
      - { series: 'rivven_raft_log_sync_seconds_bucket{job="pods", instance="b1", le="1"}', values: 0+60x90 }
      - { series: 'rivven_raft_log_sync_seconds_bucket{job="pods", instance="a1", le="+Inf"}', values: 0+60x90 }
      - { series: 'rivven_raft_log_sync_seconds_bucket{job="pods", instance="b1", le="+Inf"}', values: 0+60x90 }
    promql_expr_test:
      - eval_time: 70m
        expr: group by (alertname, cluster_id, instance) (ALERTS{alertstate="firing"})
        exp_samples:
          - { labels: '{alertname="RivvenReplicasDiffer", instance="a1"}', value: 1 }
          - { labels: '{alertname="RivvenNodeNotReady", instance="a1"}', value: 1 }
          - { labels: '{alertname="RivvenNodeProblem", instance="a1"}', value: 1 }
          - { labels: '{alertname="RivvenCertificateExpires", instance="a1"}', value: 1 }
          - { labels: '{alertname="RivvenDiskSpace", instance="a1"}', value: 1 }
          - { labels: '{alertname="RivvenStoreSpace", instance="a1"}', value: 1 }
          - { labels: '{alertname="RivvenDiskSlow", instance="a1"}', value: 1 }

  - name: a node stays reported for as long as it is down, and other programs of the job never are
    interval: 1m
    input_series:
      - { series: 'rivven_cluster_info{job="pods", instance="a1", cluster_id="sick"}', values: 1x1600 }
      - { series: 'rivven_cluster_info{job="pods", instance="a2", cluster_id="sick"}', values: 1 1 stale }
      - { series: 'up{job="pods", instance="a1"}', values: 1x1600 }
      - { series: 'up{job="pods", instance="a2"}', values: 1 1 0x1600 }
      - { series: 'up{job="pods", instance="web"}', values: 0x1600 }
    promql_expr_test:
      - eval_time: 26h
        expr: group by (alertname, cluster_id, instance) (ALERTS{alertstate="firing"})
        exp_samples:
          - { labels: '{alertname="RivvenNodeDown", cluster_id="sick", instance="a2"}', value: 1 }

  - name: a node that has never answered
    interval: 1m
    input_series:
      - { series: 'up{job="pods", instance="a1", app_kubernetes_io_name="rivven"}', values: 0x90 }
    promql_expr_test:
      - eval_time: 10m
        expr: group by (alertname, cluster_id, instance) (ALERTS{alertstate="firing"})
        exp_samples:
          - { labels: '{alertname="RivvenNodeDown", instance="a1"}', value: 1 }
          - { labels: '{alertname="RivvenClusterDown"}', value: 1 }

  - name: all nodes of one cluster stop answering, beside a cluster that gets a further node
    interval: 1m
    input_series:
      - { series: 'rivven_cluster_info{job="pods", instance="a1", cluster_id="sick"}', values: 1x4 stale }
      - { series: 'rivven_cluster_info{job="pods", instance="a2", cluster_id="sick"}', values: 1x14 stale }
      - { series: 'rivven_cluster_info{job="pods", instance="b1", cluster_id="well"}', values: 1x1600 }
      - { series: 'up{job="pods", instance="a1"}', values: 1x4 0x1600 }
      - { series: 'up{job="pods", instance="a2"}', values: 1x14 0x1600 }
      - { series: 'up{job="pods", instance="b1"}', values: 1x1600 }
      - { series: 'up{job="pods", instance="b2", app_kubernetes_io_name="rivven"}', values: 0x1600 }
    promql_expr_test:
      - eval_time: 14m
        expr: group by (alertname, cluster_id) (ALERTS{alertstate="firing", severity="critical"})
        exp_samples: []
      - eval_time: 26h
        expr: group by (alertname, cluster_id) (ALERTS{alertstate="firing", severity="critical"})
        exp_samples:
          - { labels: '{alertname="RivvenClusterDown", cluster_id="sick"}', value: 1 }

  - name: one cluster vanishes, and then the other
    interval: 1m
    input_series:
      - { series: 'rivven_cluster_info{job="pods", instance="a1", cluster_id="sick"}', values: 1x5 stale }
      - { series: 'rivven_cluster_info{job="pods", instance="b1", cluster_id="well"}', values: 1x30 stale }
    promql_expr_test:
      - eval_time: 20m
        expr: group by (alertname, cluster_id, instance) (ALERTS{alertstate="firing"})
        exp_samples:
          - { labels: '{alertname="RivvenClusterVanished", cluster_id="sick"}', value: 1 }
      - eval_time: 50m
        expr: group by (alertname, cluster_id, instance) (ALERTS{alertstate="firing"})
        exp_samples:
          - { labels: '{alertname="RivvenClusterVanished", cluster_id="sick"}', value: 1 }
          - { labels: '{alertname="RivvenClusterVanished", cluster_id="well"}', value: 1 }
      - eval_time: 26h
        expr: group by (alertname, cluster_id, instance) (ALERTS{alertstate="firing"})
        exp_samples:
          - { labels: '{alertname="RivvenClusterVanished"}', value: 1 }

  - name: neither a new address nor a restore under a new id is a fault
    interval: 1m
    input_series:
      - { series: 'rivven_cluster_info{job="pods", instance="a1", cluster_id="sick"}', values: 1x10 stale }
      - { series: 'rivven_cluster_info{job="pods", instance="a2", cluster_id="sick"}', values: _x11 1x60 }
      - { series: 'rivven_cluster_info{job="pods", instance="b1", cluster_id="lost"}', values: 1x19 stale }
      - { series: 'rivven_cluster_info{job="pods", instance="b1", cluster_id="restored"}', values: _x21 1x60 }
    promql_expr_test:
      - eval_time: 19m
        expr: group by (alertname, cluster_id, instance) (ALERTS{alertstate="firing"})
        exp_samples: []
      - eval_time: 50m
        expr: group by (alertname, cluster_id, instance) (ALERTS{alertstate="firing"})
        exp_samples: []
