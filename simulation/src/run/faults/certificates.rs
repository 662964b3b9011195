//! Rotations of the certificates of nodes and of the administrator, and of the CA.
//!
//! ```text
//!   new certificates ──── OVERLAP ────▶ the old ones end: their connections are closed
//! ```
//!
//! A connection with an old certificate has logged in or timed out by then. No call may therefore be
//! denied.

use std::time::Duration;

use super::{Draw, Kind, Strike, Undo};
use crate::environment::clock::wall_at;
use crate::environment::tls::Holder;
use crate::run::Run;
use crate::scenario::{FaultPlan, OVERLAP_MS};

impl Run<'_> {
    pub(super) fn strike_certificates(&mut self, plan: &FaultPlan, draw: &mut Draw) -> Option<Strike> {
        let admin = self.cluster.admin.as_ref()?;
        let all: Vec<u64> = self.cluster.nodes.keys().copied().collect();
        match plan.kind {
            Kind::CertificatesExpire => {
                let (nodes, holders) = self.choose_holders(admin.holder, &all, draw);
                let lifetime = Duration::from_millis(plan.lasts_ms + OVERLAP_MS);
                for holder in &holders {
                    admin.certificates.renew(*holder, Some(wall_at(self.now() + lifetime)));
                }
                // Only new connections use these certificates.
                for node in &nodes {
                    self.cluster.nodes[node].host.resets.reset_all();
                }
                let details = format!("{} certificates are valid for {lifetime:?}", holders.len());
                Some(Strike::on(nodes, details).undone_by(Undo::Renew(holders)))
            }
            Kind::KeysRevoked => {
                let (nodes, holders) = self.choose_holders(admin.holder, &all, draw);
                let keys = holders.iter().filter_map(|holder| admin.certificates.renew(*holder, None)).collect();
                Some(Strike::on(nodes, format!("{} keys are replaced", holders.len())).undone_by(Undo::Revoke(keys)))
            }
            Kind::AuthorityRotated => {
                let authority = admin.certificates.add_authority();
                Some(Strike::on(all, format!("CA {authority} signs")).undone_by(Undo::RetireBefore(authority)))
            }
            _ => None,
        }
    }

    /// Chooses nodes. Returns them with their holders, and in half of the cases the administrator.
    fn choose_holders(&self, admin: Holder, all: &[u64], draw: &mut Draw) -> (Vec<u64>, Vec<Holder>) {
        let nodes = if draw.below(3) == 0 { all.to_vec() } else { draw.some(all) };
        let of_nodes = nodes.iter().filter_map(|node| Some(self.cluster.nodes[node].host.identity.as_ref()?.holder));
        let holders = of_nodes.chain((draw.below(2) == 0).then_some(admin)).collect();
        (nodes, holders)
    }

    /// Takes the last step of a rotation.
    pub(super) fn complete_rotation(&self, undo: Undo, healing: bool) {
        let Some(admin) = &self.cluster.admin else { return };
        match undo {
            Undo::Renew(holders) => {
                for holder in holders {
                    admin.certificates.renew(holder, None);
                }
            }
            // Healing cuts the overlap short, so that the old certificates have to stay valid.
            Undo::Revoke(keys) if !healing => admin.certificates.discard(keys),
            Undo::RetireBefore(authority) if !healing => admin.certificates.retire_before(authority),
            _ => {}
        }
    }
}
