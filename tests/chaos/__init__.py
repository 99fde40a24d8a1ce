"""A random test of real narun binaries, from the outside. README.md describes its structure."""
