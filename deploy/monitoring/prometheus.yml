# Scrapes the three nodes of docker-compose.yml. For another cluster, change the targets.
global:
  scrape_interval: 15s
  evaluation_interval: 15s

rule_files: [alerts.yml]

scrape_configs:
  - job_name: rookery
    static_configs:
      - targets: ["n1:7445", "n2:7445", "n3:7445"]
