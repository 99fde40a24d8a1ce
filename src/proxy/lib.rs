//! The proxy process: ingress, service addresses and tunnels between hosts.
