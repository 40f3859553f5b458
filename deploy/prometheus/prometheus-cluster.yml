# As prometheus.yml, for nodes behind one name with an address for each: the headless Service of deploy/kubernetes, the
# alias of deploy/compose.cluster.yaml.
global:
  scrape_interval: 15s
  evaluation_interval: 15s
rule_files:
  - alerts.yml
scrape_configs:
  - job_name: ocache
    # With -auth-token-file: add a line "TOKEN metrics" there, and put TOKEN alone into this file.
    # authorization: {credentials_file: /etc/prometheus/ocache-token}
    dns_sd_configs:
      - names: [ocache-nodes]
        type: A
        port: 9001
        refresh_interval: 15s
