# Scrapes the three nodes of compose.yaml; change the targets for other nodes. The token may only monitor.
global:
  scrape_interval: 15s
  evaluation_interval: 15s

rule_files:
  - quorate.rules.yml

scrape_configs:
  - job_name: quorate
    metrics_path: /metrics
    authorization:
      credentials_file: /run/secrets/monitor.token
    scheme: https
    tls_config:
      ca_file: /run/secrets/ca.crt
    static_configs:
      - targets: ["alpha:7401", "beta:7401", "gamma:7401"]
