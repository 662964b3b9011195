//! The quotas of a user, in one table.

use crate::ApiError;
use crate::v1::Quotas;

/// The amount that a quota allows.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Limit {
    /// Any amount.
    Unlimited,
    /// At most this many bytes or items.
    Of(u64),
    /// A share of what each node has. The text is only for display: the node computes and enforces the share.
    Share(&'static str),
}

impl Limit {
    /// The amount, if it is a fixed one.
    pub const fn amount(self) -> Option<u64> {
        if let Self::Of(amount) = self { Some(amount) } else { None }
    }
}

/// Declares [`Quota`]: `Variant: field, flag, counts bytes, default, meaning;`.
macro_rules! quotas {
    ($($quota:ident: $field:ident, $flag:literal, $is_bytes:literal, $default:expr, $about:literal;)*) => {
        /// Something that is limited for each user.
        #[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
        #[non_exhaustive]
        pub enum Quota {
            $(#[doc = $about] $quota,)*
        }

        impl Quota {
            /// All quotas.
            pub const ALL: &[Self] = &[$(Self::$quota),*];

            /// The name of the quota in error messages and files.
            pub const fn name(self) -> &'static str {
                match self { $(Self::$quota => stringify!($field),)* }
            }

            /// The command-line flag of the quota, without the leading `--`.
            pub const fn flag(self) -> &'static str {
                match self { $(Self::$quota => $flag,)* }
            }

            /// Returns true if it counts bytes.
            pub const fn is_bytes(self) -> bool {
                match self { $(Self::$quota => $is_bytes,)* }
            }

            /// The limit that applies if the quota is not set. Users with `administer` on `*` are exempt from it.
            pub const fn default_limit(self) -> Limit {
                match self { $(Self::$quota => $default,)* }
            }

            /// Description of the counted resource, for help texts.
            pub const fn about(self) -> &'static str {
                match self { $(Self::$quota => $about,)* }
            }
        }

        impl Quotas {
            /// The configured value, or `None` if the default applies. A value of [`UNLIMITED`](Self::UNLIMITED) means
            /// no limit.
            pub const fn get(&self, quota: Quota) -> Option<u64> {
                match quota { $(Quota::$quota => self.$field,)* }
            }

            /// Sets `quota`. `None` restores the default.
            pub const fn set(&mut self, quota: Quota, value: Option<u64>) {
                match quota { $(Quota::$quota => self.$field = value,)* }
            }
        }
    };
}

quotas! {
    AppendRate: append_bytes_per_second, "append-rate", true, Limit::Unlimited,
        "Bytes per second that each node accepts, in calls that store something";
    ReadRate: read_bytes_per_second, "read-rate", true, Limit::Unlimited,
        "Bytes per second that each node sends";
    StoredBytes: stored_bytes, "stored-bytes", true, Limit::Share("3/4 of the space"),
        "Bytes on each node, of all logs that the user may write to";
    AuditBytes: audit_bytes_per_day, "audit-bytes", true, Limit::Of(32 << 20),
        "Bytes per day and node that its administrative calls add to the audit log";
    Connections: connections, "connections", false, Limit::Share("1/4 of all"),
        "Open connections to each node";
    Logs: logs, "logs", false, Limit::Of(1_000),
        "Existing logs that the user has created";
    ReaderGroups: reader_groups, "reader-groups", false, Limit::Of(1_000),
        "Reader groups at each coordinator";
    GroupMembers: group_members, "group-members", false, Limit::Of(2_000),
        "Members of reader groups at each coordinator";
    GroupLogs: group_logs, "group-logs", false, Limit::Of(25_000),
        "Logs that its reader groups share, at each coordinator";
    WriterSessions: writer_sessions, "writer-sessions", false, Limit::Of(2_000),
        "Writer sessions at each coordinator";
    TransactionalIds: transactional_ids, "transactional-ids", false, Limit::Of(2_000),
        "Transactional ids at each coordinator";
}

impl Quotas {
    /// The value of a quota without a limit.
    pub const UNLIMITED: u64 = u64::MAX;

    /// The limit that is in force for `quota`. Defaults do not apply to a user with `administer` on `*`, who could lift
    /// them anyway.
    pub const fn limit(&self, quota: Quota, is_administrator: bool) -> Limit {
        match self.get(quota) {
            Some(Self::UNLIMITED) => Limit::Unlimited,
            Some(amount) => Limit::Of(amount),
            None if is_administrator => Limit::Unlimited,
            None => quota.default_limit(),
        }
    }

    /// Returns these quotas, with the value from `defaults` for each one that is not set.
    #[must_use]
    pub fn or(mut self, defaults: Self) -> Self {
        for quota in Quota::ALL {
            self.set(*quota, self.get(*quota).or(defaults.get(*quota)));
        }
        self
    }

    /// Checks that no quota is set to 0. To deny access, an operator revokes the permission instead.
    pub fn check(&self) -> Result<(), ApiError> {
        let set_to_zero = Quota::ALL.iter().find(|quota| self.get(**quota) == Some(0));
        let Some(quota) = set_to_zero else { return Ok(()) };
        let reason = format!("{} is 0: expected at least 1. Revoke a permission to allow nothing", quota.name());
        Err(ApiError::invalid_argument("quotas", reason))
    }
}
