//! Reads container images from registries and archives.
