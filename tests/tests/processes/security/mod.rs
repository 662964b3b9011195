//! Clusters with TLS, users and permissions.

mod bundle;
mod floods;
mod leaks;
mod migration;
mod nodes;
mod openssl;
mod passwords;
mod permissions;
mod rotation;
mod tenants;
mod tokens;
mod up;
