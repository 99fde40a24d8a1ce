//! The simulator: complete nodes, with the real engine and event loop, in a simulated world with virtual time.
//!
//! Start reading at `world`: N `host`s on one `network`, each with a `clock`, a `disk`, a keeper of `processes`, a
//! store of `blobs` and `volumes`. Outside of them are `buckets` and a certificate `authority`. The `journal` records
//! what was acknowledged, and the `invariants` define what must hold. `scenarios` are named tests; the `search`
//! generates any number of worlds:
//!
//! ```text
//! scripts/test.sh -O --test netsim                                            the scenarios and the default seeds
//! NARUN_SIM_SEEDS=5000 scripts/test.sh -O --test netsim search::tests::seeds  more seeds
//! NARUN_SIM_SEED=42 scripts/test.sh -O --test netsim search::tests::seeds     a single seed
//! NARUN_SIM_TRACE=1                                                           also print each event as it happens
//! ```

mod world;

mod host;
mod node_process;

mod agreement;
mod authority;
mod backups;
mod binaries;
mod blobs;
mod buckets;
mod clock;
mod disk;
mod files;
mod ledger_disk;
mod network;
mod notifications;
mod processes;
mod program;
mod proxies;
mod signatures;
mod snapshots;
mod steps;
mod volumes;

mod outbox;
mod random;
mod seeds;
mod staging;
mod stamps;
mod trace;

mod calm;
mod forgery;
mod operations;
mod operator;
mod workload;

mod invariants;
mod journal;

mod prune_locks;
mod releases;
mod scenarios;
mod search;
mod spread;
mod swarm;
