//! Clusters with TLS, users and permissions.

mod floods;
mod leaks;
mod migration;
mod nodes;
mod openssl;
mod permissions;
mod rotation;
mod tenants;
mod up;
