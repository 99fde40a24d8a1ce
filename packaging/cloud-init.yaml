#cloud-config
# Installs narun on a new Debian or Ubuntu host, and joins a cluster. Replace the three values below.
#
# Programs on the host may be able to read this file from the cloud's metadata service. Use a ticket for one host, as
# `narun ticket create` makes by default: it is worthless once this host has joined.

packages: [ca-certificates, curl]
write_files:
  - path: /run/narun-install
    permissions: "0700"
    content: |
      #!/bin/sh
      set -eu
      url=https://example.com/narun_0.14.0_amd64.deb
      # The package's line in the release's SHA256SUMS.
      sha256=REPLACE
      # Leave this empty to create a new cluster.
      ticket=REPLACE

      package=$(mktemp --suffix .deb)
      trap 'rm -f "$package" "$0"' EXIT
      curl --fail --silent --show-error --location --retry 5 --output "$package" "$url"
      echo "$sha256  $package" | sha256sum --check --quiet
      dpkg --install "$package"
      if [ -n "$ticket" ]; then
          narun join "$ticket" --no-start
      fi
      systemctl enable --now narun
runcmd:
  # /run is often mounted without permission to execute.
  - [sh, /run/narun-install]
