# Beside this file: quelea flock operator add prometheus --verb metrics --out key
global:
  scrape_interval: 15s
rule_files: [rules.yml]
scrape_configs:
  - job_name: quelea
    scheme: https
    metrics_path: /v1/metrics
    tls_config: &tls
      ca_file: key/ca.pem
      cert_file: key/operator.pem
      key_file: key/operator.key
      server_name: node.quelea
    http_sd_configs:
      # Any node. List a second one for the day that this one is down.
      - url: https://10.0.0.11:7402/v1/metrics/targets
        tls_config: *tls
