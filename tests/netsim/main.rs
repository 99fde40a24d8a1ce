//! The simulator: complete nodes, with the real engine and event loop, in a simulated world with virtual time.
//!
//! Start reading at `world`: N `host`s on one `network`, each with a `clock`, a `disk`, a keeper of `processes` and a
//! store of `blobs`. `faults` break them, the `workload` sends requests, the `journal` records what was acknowledged,
//! and the `invariants` define what must hold. `scenarios` are named tests; `random_seeds` generates any number of
//! worlds:
//!
//! ```text
//! scripts/test.sh --test netsim                                        the scenarios and 80 seeds
//! NARUN_SIM_SEEDS=5000 scripts/test.sh -O --test netsim random_seeds      more seeds
//! NARUN_SIM_SEED=42 scripts/test.sh --test netsim random_seeds            a single seed
//! NARUN_SIM_SLOTS=100000 scripts/test.sh -O --test netsim random_slots    more cron slots
//! NARUN_SIM_SEEDS=500 scripts/test.sh -O --test netsim random_operators   more planned operations
//! NARUN_SIM_HOURS=24 scripts/test.sh -O --test netsim long_lives          longer worlds with cron jobs
//! NARUN_SIM_TRACE=1                                                    also print each event as it happens
//! ```

mod world;

mod host;
mod node_process;

mod agreement;
mod binaries;
mod blobs;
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

mod outbox;
mod random;
mod staging;
mod stamps;
mod trace;

mod calm;
mod comings;
mod faults;
mod forgery;
mod operations;
mod operator;
mod workload;

mod invariants;
mod journal;

mod random_apps;
mod random_failovers;
mod random_operators;
mod random_rollouts;
mod random_seeds;
mod random_slots;
mod random_snapshots;
mod random_states;
mod random_traffic;
mod releases;
mod scenarios;
mod speed;
mod spread;
mod swarm;
