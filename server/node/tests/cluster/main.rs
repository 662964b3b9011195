//! Clusters of whole nodes in one process: created, restarted, and with lost disks.
#![forbid(unsafe_code)]

mod bootstrap;
mod clocks;
mod cluster;
mod coordinators;
mod copies;
mod crash;
mod cut_links;
mod damage;
mod deletion;
mod failing_kv;
mod failover;
mod large;
mod locations;
mod lost_disks;
mod metadata;
mod old_copies;
mod sleep;
mod slow_disks;
mod space;
mod staleness;
mod transactions;
mod unreliable;
mod upgrades;
