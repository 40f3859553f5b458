# What a Prometheus needs to watch nodes: the job's name is what alerts.yml goes by.
global:
  scrape_interval: 15s
  evaluation_interval: 15s
rule_files:
  - alerts.yml
scrape_configs:
  - job_name: ocache
    # With -auth-token-file: add a line "TOKEN metrics" there, and put TOKEN alone into this file.
    # authorization: {credentials_file: /etc/prometheus/ocache-token}
    static_configs:
      - targets: ["localhost:9001"]
