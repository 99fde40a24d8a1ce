//! `narun upgrade`, and restarts of nodes.
