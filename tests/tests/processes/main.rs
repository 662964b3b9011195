//! Tests with real `quipu serve` processes on a real disk.
//!
//! All of them are in one program, since linking takes longer than most tests. Run one module with
//! `make test NAMES=failover::`.
#![forbid(unsafe_code)]

mod administration;
mod appending;
mod apply;
mod archive;
mod balance;
mod benchmarks;
mod cache;
mod checkpoints;
mod command_line;
mod configuration;
mod console;
mod console_proxies;
mod console_topics;
mod cursors;
mod damage;
mod damage_under_load;
mod data_directory;
mod disk_loss;
mod durability;
mod engines;
mod failover;
mod fixtures;
mod founding;
mod full_disks;
mod gameday;
mod groups;
mod inputs;
mod internal_groups;
mod kafka;
mod leadership;
mod lost_chunks;
mod moved_address;
mod moves;
mod network;
mod nodes;
mod operating;
mod orchestrators;
mod overload;
mod postgres;
mod power;
mod primary_standby;
mod queues;
mod readiness;
mod recovery;
mod refusals;
mod replica_health;
mod replicas;
mod replicated_map;
mod resync;
mod security;
mod shutdown;
mod space;
mod sqlite;
mod sqlite_faults;
mod topics;
mod transactions;
mod trimming;
mod unresponsive;
mod up;
mod upgrades;
mod writers;
