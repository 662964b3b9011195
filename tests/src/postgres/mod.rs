//! Real PostgreSQL servers beside a cluster, and a ledger of their acknowledged commits.
//!
//! ```text
//! let Some(postgres) = Installation::find() else { return };
//! let site = Site::new(postgres, &cluster);
//! let (mut primary, _receiver) = site.primary_with_backup(&[]).await;
//! let ledger = Commits::default();
//! ledger.add(&primary, 100).await;
//! primary.destroy().await;
//! ledger.is_kept_by(&site.restored(&[]).await).await;
//! ```

mod commits;
mod daemon;
mod installation;
mod server;
mod site;
mod template;

pub use commits::{Clients, Commits};
pub use daemon::Daemon;
pub use installation::Installation;
pub use server::Server;
pub use site::{LOG, Serve, Site};
