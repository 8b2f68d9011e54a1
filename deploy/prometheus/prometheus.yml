# Start Prometheus in this folder, or copy the two parts into your configuration.
global: { scrape_interval: 15s, evaluation_interval: 15s }

rule_files: [rules.yml]

scrape_configs:
  - job_name: kvstore
    # Only the targets need to be set: Prometheus asks for its text format and gets it.
    static_configs:
      - targets: [localhost:8081, localhost:8082, localhost:8083]
    # In Kubernetes, instead of static_configs:
    # dns_sd_configs: [{ names: [kvstore-peers.default.svc.cluster.local], type: A, port: 8081 }]
    # With client tokens:
    # authorization: { credentials_file: /etc/prometheus/kvstore-token }
    # With TLS:
    # scheme: https
    # tls_config: { ca_file: /etc/prometheus/kvstore-ca.pem }
