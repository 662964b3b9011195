//! Decides what a user may do, from its own permissions and those that hold for all users.
//!
//! A denial wins over every grant. Only administrators, the users with `administer` on `*`, are exempt: they could revoke
//! any denial anyway, and so no denial can lock them out.

use std::collections::BTreeSet;
use std::sync::LazyLock;

use quipu_protocol::access::{Action, Decision, Effect, Permission, Resource, ResourcePattern};
use quipu_protocol::{LogName, LogPattern, UserName};

use super::permissions::PermissionSet;

static NOTHING: LazyLock<PermissionSet> = LazyLock::new(PermissionSet::default);
static EVERYTHING: LazyLock<PermissionSet> =
    LazyLock::new(|| PermissionSet::new([Permission::everything()].into(), Default::default()));

/// The permissions that hold for one user.
#[derive(Clone, Copy)]
pub struct Rights<'a> {
    own: &'a PermissionSet,
    of_everyone: &'a PermissionSet,
    obeys_denials: bool,
}

impl<'a> Rights<'a> {
    pub(super) fn new(own: &'a PermissionSet, of_everyone: &'a PermissionSet) -> Self {
        let of_everyone = if own.summary().is_administrator { &*NOTHING } else { of_everyone };
        Self { own, of_everyone, obeys_denials: true }
    }

    /// Returns the rights of a user that does not get the permissions of all users.
    pub(super) fn alone(own: &'a PermissionSet) -> Self {
        Self::new(own, &NOTHING)
    }

    /// Returns the rights of the built-in administrator.
    pub fn of_administrator() -> Self {
        Self::new(&EVERYTHING, &NOTHING)
    }

    /// Returns the rights that the user would have without any denial. They show why a call was refused.
    pub const fn without_denials(self) -> Self {
        Self { obeys_denials: false, ..self }
    }

    /// Returns true if the user has `administer` on `*`.
    pub const fn is_administrator(self) -> bool {
        self.own.summary().is_administrator
    }

    /// Returns true if the user may perform `action` on `resource`.
    pub fn allows(self, action: Action, resource: Resource<'_>) -> bool {
        self.deciding(action, resource).is_some_and(|permission| permission.effect == Effect::Allow)
    }

    /// Returns true if the user may perform `action` on all logs of `pattern`.
    pub fn allows_all(self, action: Action, pattern: &LogPattern) -> bool {
        match pattern.as_name() {
            Some(log) => self.allows(action, Resource::Log(&log)),
            None => self.allows(action, Resource::Logs(pattern)),
        }
    }

    /// Decides like [`allows`](Self::allows), and names the permission that decides.
    pub fn decide(self, action: Action, resource: Resource<'_>) -> Decision {
        match self.deciding(action, resource).cloned() {
            Some(permission) if permission.effect == Effect::Allow => Decision::Allowed(permission),
            Some(permission) => Decision::Denied(permission),
            None => Decision::NotGranted,
        }
    }

    /// Returns a denial of `action` on `resource` if there is one, or else a grant.
    fn deciding<'b>(self, action: Action, resource: Resource<'b>) -> Option<&'b Permission>
    where
        'a: 'b,
    {
        let has_denials = self.has_denials();
        let mut grant = None;
        for set in self.sets() {
            for permission in set.about(resource) {
                if !permission.actions_on(resource).contains(action) {
                    continue;
                }
                match permission.effect {
                    Effect::Deny if has_denials => return Some(permission),
                    Effect::Deny => {}
                    Effect::Allow if has_denials => grant = Some(permission),
                    Effect::Allow => return Some(permission),
                }
            }
        }
        grant
    }

    /// Returns true if the user has any grant.
    pub fn allows_anything(self) -> bool {
        self.sets().iter().any(|set| set.summary().grants > 0)
    }

    /// Returns true if the user has a grant of `action` on some logs, and no single denial takes all of them away.
    pub fn allows_somewhere(self, action: Action) -> bool {
        let is_granted = self.sets().iter().any(|set| set.summary().granted_somewhere.contains(action));
        if !is_granted || !self.has_denials() || matches!(action, Action::Group | Action::Transact) {
            return is_granted;
        }
        let has = |permission: &Permission, effect: Effect| {
            permission.effect == effect && permission.actions_on_logs().contains(action)
        };
        let is_taken_away = |grant: &Permission| {
            let mut wider = self.sets().into_iter().flat_map(|set| set.with_stems_that_begin(grant.pattern.stem()));
            wider.any(|denial| has(denial, Effect::Deny) && denial.pattern.covers(&grant.pattern))
        };
        self.all().any(|grant| has(grant, Effect::Allow) && !is_taken_away(grant))
    }

    /// Returns true if the user may see the state of the cluster, which Kafka guards by `action` on the cluster. A
    /// grant for a pattern of logs will also do, as it does for `quipu status`.
    pub fn allows_status(self, action: Action) -> bool {
        match self.deciding(action, Resource::Cluster) {
            Some(permission) => permission.effect == Effect::Allow,
            None => self.sets().iter().any(|set| set.summary().monitors_logs),
        }
    }

    /// Returns true if the user may give `permission` to `grantee`, and take it away.
    ///
    /// - An administrator may change all permissions.
    /// - A user with `alter` on the cluster may change those for Kafka's resources, as in Kafka. None of these makes an
    ///   administrator. The audit log is excepted.
    /// - A delegate may change the grants of single users within its patterns, except where a denial binds itself. It
    ///   could otherwise get around that denial with the help of another user.
    pub fn may_change(self, grantee: &UserName, permission: &Permission) -> bool {
        if self.is_administrator() {
            return true;
        }
        let pattern = &permission.pattern;
        let is_for_alterers = match pattern {
            ResourcePattern::Logs(_) => false,
            ResourcePattern::Topics(names) => names.to_string() != LogName::audit().as_str(),
            _ => true,
        };
        if is_for_alterers && self.allows(Action::Alter, Resource::Cluster) {
            return true;
        }
        if permission.effect == Effect::Deny || grantee.is_everyone() || *pattern == ResourcePattern::Cluster {
            return false;
        }
        let administers = pattern.outline().iter().all(|logs| self.allows_all(Action::Administer, logs));
        let is_bound = |denial: &Permission| denial.effect == Effect::Deny && denial.pattern.overlaps(pattern);
        administers && !(self.has_denials() && self.all().any(is_bound))
    }

    /// Returns the delegates that have granted the user a permission to write to `log`.
    pub fn sponsors_of(self, log: &LogName) -> BTreeSet<UserName> {
        let writing = self.own.delegated().iter().filter(|(permission, _)| grants_writing(permission, log));
        writing.map(|(_, delegate)| delegate.clone()).collect()
    }

    /// Returns true if the user may write to `log` by a grant that is not a delegate's, or is that of one in `sponsors`.
    pub fn may_write_by(self, sponsors: &BTreeSet<UserName>, log: &LogName) -> bool {
        let resource = Resource::Log(log);
        let has_accepted_grant = |set: &&PermissionSet| {
            set.about(resource).any(|permission| {
                let delegate = set.delegated().get(permission);
                grants_writing(permission, log) && delegate.is_none_or(|delegate| sponsors.contains(delegate))
            })
        };
        let may_write = self.allows(Action::Append, resource) || self.allows(Action::Checkpoint, resource);
        may_write && self.sets().iter().any(has_accepted_grant)
    }

    const fn sets(self) -> [&'a PermissionSet; 2] {
        [self.own, self.of_everyone]
    }

    fn all(self) -> impl Iterator<Item = &'a Permission> {
        self.own.iter().chain(self.of_everyone.iter())
    }

    const fn has_denials(self) -> bool {
        self.obeys_denials && self.own.summary().denials + self.of_everyone.summary().denials > 0
    }
}

fn grants_writing(permission: &Permission, log: &LogName) -> bool {
    let actions = permission.actions_on(Resource::Log(log));
    permission.effect == Effect::Allow && (actions.contains(Action::Append) || actions.contains(Action::Checkpoint))
}

#[cfg(test)]
mod tests {
    use super::Action::{Append, Describe, Read};
    use super::*;

    fn set(lines: &[&str]) -> PermissionSet {
        PermissionSet::new(lines.iter().map(|line| line.parse().expect(line)).collect(), Default::default())
    }

    fn allows(own: &[&str], of_everyone: &[&str], action: Action, logs: &str) -> bool {
        Rights::new(&set(own), &set(of_everyone)).allows_all(action, &logs.parse().expect("a pattern"))
    }

    #[test]
    fn denial_wins_over_every_grant_but_binds_no_administrator() {
        assert!(allows(&[], &["read topic:pay*"], Read, "payroll/0"));
        assert!(!allows(&["read payroll/0"], &["deny read topic:pay*"], Read, "payroll/0"));
        assert!(!allows(&["deny read payroll/0"], &["read *"], Read, "pay*"));
        assert!(!allows(&["administer pay*"], &["deny all topic:*"], Read, "payroll/0"));
        assert!(allows(&["read *", "deny read payroll/*"], &[], Describe, "payroll/0"));
        assert!(allows(&["administer *"], &["deny administer *"], Read, "payroll/0"));
    }

    #[test]
    fn check_visits_exactly_the_permissions_whose_stems_begin_the_name() {
        let mut names = vec![String::new()];
        for shorter in 0..120 {
            names.extend(["a", "b", "c"].map(|letter| format!("{}{letter}", names[shorter])));
        }
        for stride in 1..=7 {
            let stems: Vec<&String> = names.iter().skip(stride % 2).step_by(stride).collect();
            let lines: Vec<String> = stems.iter().map(|stem| format!("read {stem}*")).collect();
            let permissions = set(&Vec::from_iter(lines.iter().map(String::as_str)));
            for name in &names {
                let visited = permissions.with_stems_that_begin(name).map(|permission| permission.pattern.stem());
                let expected = stems.iter().rev().map(|stem| stem.as_str()).filter(|stem| name.starts_with(stem));
                assert_eq!(Vec::from_iter(visited), Vec::from_iter(expected), "{name}, every {stride}");
            }
        }
    }

    #[test]
    fn grant_counts_somewhere_unless_a_denial_covers_it() {
        let somewhere = |lines: &[&str]| Rights::new(&set(lines), &NOTHING).allows_somewhere(Append);
        assert!(somewhere(&["append topic:a*", "deny append topic:a", "deny all topic:ab*"]));
        assert!(somewhere(&["append *", "deny append topic:*"]), "some logs are no topics");
        assert!(!somewhere(&["append topic:ab", "append topic:ac*", "deny all topic:a*"]));
        assert!(!somewhere(&["append transactional-id:a", "read topic:a"]));
    }

    #[test]
    fn nobody_hands_out_more_than_it_administers() {
        let may_change = |own: &[&str], grantee: &str, line: &str| {
            let grantee = UserName::parse_grantee(grantee).expect("a name");
            Rights::new(&set(own), &NOTHING).may_change(&grantee, &line.parse().expect(line))
        };
        let alterer = ["alter cluster:*"];
        assert!(may_change(&alterer, "*", "deny all topic:*") && may_change(&alterer, "ann", "all cluster:*"));
        for line in ["administer *", "read orders", "deny read orders", "read topic:_audit"] {
            assert!(!may_change(&alterer, "ann", line), "{line}");
        }

        let delegate = ["administer team-*", "deny read topic:team-secret", "deny group team-hr*"];
        assert!(may_change(&delegate, "ann", "read team-a/*") && may_change(&delegate, "ann", "read group:team-a*"));
        assert!(!may_change(&delegate, "*", "read team-a/*"));
        for line in [
            "read team-*",
            "read team-secret/0",
            "read group:team-hr",
            "deny read team-a",
            "read topic:te*",
            "describe cluster:*",
        ] {
            assert!(!may_change(&delegate, "ann", line), "{line}");
        }
    }
}
