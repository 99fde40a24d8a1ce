# Scrapes all nodes that answer other hosts by HTTPS (`narun start --http 0.0.0.0:7471`), and all instances whose specification has
# `metrics`. Any node knows them all; name two, so that one may be down.
#
#   narun token create --for prometheus --role read --ttl 365d > /etc/prometheus/narun.token

scrape_configs:
  - job_name: narun
    authorization: { credentials_file: /etc/prometheus/narun.token }
    # Nodes have certificates of their own making, unless `--http-certificate` gives them another.
    tls_config: { insecure_skip_verify: true }
    http_sd_configs:
      - url: https://n1.example:7471/v1/metrics/targets
        authorization: { credentials_file: /etc/prometheus/narun.token }
        tls_config: { insecure_skip_verify: true }
      - url: https://n2.example:7471/v1/metrics/targets
        authorization: { credentials_file: /etc/prometheus/narun.token }
        tls_config: { insecure_skip_verify: true }

rule_files: [alerts.yml]
