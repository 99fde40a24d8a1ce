//! The protocols and commands of the tools that narun replaces.
