# Scrapes all nodes that accept remote connections (`narun start --http 0.0.0.0:7471`), and all instances whose
# specification has `metrics`. Any node can list all targets; name two, so that discovery survives the loss of one.
#
#   narun token create --for prometheus --role read --ttl 365d > /etc/prometheus/narun.token

scrape_configs:
  - job_name: narun
    authorization: { credentials_file: /etc/prometheus/narun.token }
    # Node certificates are self-signed, unless you set `--http-certificate`.
    tls_config: { insecure_skip_verify: true }
    http_sd_configs:
      - url: https://n1.example:7471/v1/metrics/targets
        authorization: { credentials_file: /etc/prometheus/narun.token }
        tls_config: { insecure_skip_verify: true }
      - url: https://n2.example:7471/v1/metrics/targets
        authorization: { credentials_file: /etc/prometheus/narun.token }
        tls_config: { insecure_skip_verify: true }

rule_files: [alerts.yml]
