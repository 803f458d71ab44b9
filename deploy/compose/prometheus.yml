global:
  scrape_interval: 10s
  evaluation_interval: 10s

rule_files:
  - /etc/mks-rules/alerts.yml

scrape_configs:
  - job_name: mks
    static_configs:
      - targets:
          - store-1:7402
          - store-2:7402
          - store-3:7402
