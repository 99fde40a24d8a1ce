//! The cluster as a state backend of OpenTofu.
