# Prometheus configuration for a cluster of three nodes. Replace the targets by your nodes.
global:
  scrape_interval: 15s

rule_files:
  - alerts.yml

scrape_configs:
  - job_name: rivven
    static_configs:
      # The health address of each node (`cluster.admin.health_address`), which needs no token.
      - targets: ["node1:9641", "node2:9641", "node3:9641"]
