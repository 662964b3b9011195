//! The permissions of one user, with an index by which a check finds the few that matter.
//!
//! The *stem* of a pattern is the text with which all its names begin. Only a permission whose stem is a prefix of a
//! name can match that name. So the cost of a check grows with the logarithm of the number of permissions, as long as
//! their stems differ.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound;

use quipu_protocol::UserName;
use quipu_protocol::access::{Action, ActionSet, Effect, Permission, Resource, ResourcePattern};

/// The grants and denials of one user, or those that hold for all users.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct PermissionSet {
    by_stem: BTreeMap<Vec<u8>, BTreeSet<Permission>>,
    /// The permissions that *delegates* have granted, each with its delegate. A delegate is a user that administers
    /// only some logs.
    delegated: BTreeMap<Permission, UserName>,
    summary: Summary,
}

/// The facts about a set that would otherwise need a search of all its permissions.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub(super) struct Summary {
    pub(super) grants: usize,
    pub(super) denials: usize,
    pub(super) is_administrator: bool,
    /// True if a grant for a pattern of logs allows monitoring them.
    pub(super) monitors_logs: bool,
    /// The actions that are granted on at least one log. It has `group` and `transact` if an id is granted.
    pub(super) granted_somewhere: ActionSet,
}

impl Summary {
    fn add(&mut self, permission: &Permission) {
        if permission.effect == Effect::Deny {
            self.denials += 1;
            return;
        }
        self.grants += 1;
        self.is_administrator |= permission.is_everything();
        let on_logs = permission.actions_on_logs();
        self.granted_somewhere |= on_logs;
        match permission.pattern {
            ResourcePattern::Logs(_) => {
                self.monitors_logs |= on_logs.contains(Action::Monitor);
                self.granted_somewhere |= ActionSet::of(&[permission.action]);
            }
            ResourcePattern::Groups(_) => self.granted_somewhere |= ActionSet::of(&[Action::Group]),
            ResourcePattern::TransactionalIds(_) => self.granted_somewhere |= ActionSet::of(&[Action::Transact]),
            ResourcePattern::Topics(_) | ResourcePattern::Cluster => {}
        }
    }
}

impl PermissionSet {
    /// Creates a set. The keys of `delegated` are some of the `permissions`.
    pub(super) fn new(permissions: BTreeSet<Permission>, delegated: BTreeMap<Permission, UserName>) -> Self {
        let mut set = Self { delegated, ..Self::default() };
        for permission in permissions {
            set.insert(permission, None);
        }
        set
    }

    /// Returns all permissions, in the order of their stems.
    pub fn iter(&self) -> impl Iterator<Item = &Permission> {
        self.by_stem.values().flatten()
    }

    /// Returns the number of grants and denials.
    pub const fn len(&self) -> usize {
        self.summary.grants + self.summary.denials
    }

    /// Returns true if there is neither a grant nor a denial.
    pub const fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// Returns true if the set has exactly this permission.
    pub fn contains(&self, permission: &Permission) -> bool {
        self.by_stem.get(permission.pattern.stem().as_bytes()).is_some_and(|alike| alike.contains(permission))
    }

    pub(super) const fn summary(&self) -> &Summary {
        &self.summary
    }

    pub(super) const fn delegated(&self) -> &BTreeMap<Permission, UserName> {
        &self.delegated
    }

    /// Adds a permission, unless the set has it. `delegate` is the granting user if it administers only some logs.
    pub(super) fn insert(&mut self, permission: Permission, delegate: Option<&UserName>) {
        if self.contains(&permission) {
            return;
        }
        self.summary.add(&permission);
        if let Some(delegate) = delegate {
            self.delegated.insert(permission.clone(), delegate.clone());
        }
        let stem = permission.pattern.stem().as_bytes().to_vec();
        self.by_stem.entry(stem).or_default().insert(permission);
    }

    pub(super) fn remove(&mut self, removed: &BTreeSet<Permission>) {
        let remaining = self.iter().filter(|permission| !removed.contains(permission)).cloned().collect();
        let mut delegated = std::mem::take(&mut self.delegated);
        delegated.retain(|permission, _| !removed.contains(permission));
        *self = Self::new(remaining, delegated);
    }

    /// Returns the permissions that may count for `resource`.
    pub(super) fn about<'a>(&'a self, resource: Resource<'a>) -> impl Iterator<Item = &'a Permission> {
        let stem = resource.stem();
        // A denial counts for a pattern if it matches any of its logs, so its stem may also be the longer one.
        let needs_longer_stems = matches!(resource, Resource::Logs(_)) && self.summary.denials > 0;
        let longer = needs_longer_stems.then(|| self.with_stems_that_extend(stem));
        self.with_stems_that_begin(stem).chain(longer.into_iter().flatten())
    }

    /// Returns the permissions whose stems are prefixes of `name`, the longest stem first.
    ///
    /// It takes the greatest stem that is not above the remaining text. If that is a prefix, the search continues with
    /// the shorter ones. Otherwise no prefix is longer than the part that the two have in common, so the search
    /// continues with that part.
    pub(super) fn with_stems_that_begin<'a>(&'a self, name: &'a str) -> impl Iterator<Item = &'a Permission> {
        let mut remaining = Some(name.as_bytes());
        let next_stem = move || {
            loop {
                let text = remaining?;
                let (stem, permissions) =
                    self.by_stem.range::<[u8], _>((Bound::Unbounded, Bound::Included(text))).next_back()?;
                if text.starts_with(stem) {
                    remaining = stem.len().checked_sub(1).map(|shorter| &text[..shorter]);
                    return Some(permissions);
                }
                let common = stem.iter().zip(text).take_while(|(one, other)| one == other).count();
                remaining = Some(&text[..common]);
            }
        };
        std::iter::from_fn(next_stem).flatten()
    }

    /// Returns the permissions whose stems begin with `text`, and are longer.
    fn with_stems_that_extend<'a>(&'a self, text: &'a str) -> impl Iterator<Item = &'a Permission> {
        let later = self.by_stem.range::<[u8], _>((Bound::Excluded(text.as_bytes()), Bound::Unbounded));
        later.take_while(move |(stem, _)| stem.starts_with(text.as_bytes())).flat_map(|(_, permissions)| permissions)
    }
}
