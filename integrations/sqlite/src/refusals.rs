//! The statements that a closure may not run, each with its reason and the way to do it instead.

use rusqlite::hooks::{AuthAction, AuthContext};

/// Pragmas that only inspect, or whose effect belongs to the transaction.
const PRAGMAS: [&str; 15] = [
    "application_id",
    "defer_foreign_keys",
    "foreign_key_check",
    "foreign_key_list",
    "incremental_vacuum",
    "index_info",
    "index_list",
    "index_xinfo",
    "integrity_check",
    "optimize",
    "quick_check",
    "table_info",
    "table_list",
    "table_xinfo",
    "user_version",
];
/// Pragmas that are allowed without a value. SQLite's virtual tables use some of them.
const READABLE_PRAGMAS: [&str; 17] = [
    "auto_vacuum",
    "cache_size",
    "collation_list",
    "compile_options",
    "data_version",
    "database_list",
    "encoding",
    "foreign_keys",
    "freelist_count",
    "function_list",
    "journal_mode",
    "module_list",
    "page_count",
    "page_size",
    "recursive_triggers",
    "schema_version",
    "secure_delete",
];
/// Pragmas that concern files. The log takes their place.
const PRAGMAS_OF_FILES: [&str; 8] = [
    "busy_timeout",
    "journal_mode",
    "locking_mode",
    "mmap_size",
    "page_size",
    "synchronous",
    "wal_autocheckpoint",
    "wal_checkpoint",
];

pub(crate) const VACUUM: &str = "VACUUM is refused, since each closure is one transaction: call Database::vacuum";

/// Returns the reason why a closure may not run the action in `context`, or `None` if the action is allowed.
pub(crate) fn reason_to_refuse(context: &AuthContext<'_>) -> Option<String> {
    let reason = match context.action {
        AuthAction::Transaction { .. } => {
            "BEGIN, COMMIT and ROLLBACK are refused, since each closure is one transaction: return an error to roll it \
             back, or use a savepoint"
        }
        AuthAction::Attach { .. } | AuthAction::Detach { .. } | AuthAction::Unknown { .. } => {
            "ATTACH and DETACH are refused, since only one file is replicated: use Database::import or Database::export"
        }
        AuthAction::Pragma { pragma_name, pragma_value } => return reason_to_refuse_pragma(pragma_name, pragma_value),
        // Every temporary object begins with an insert into the temporary schema.
        AuthAction::Insert { .. } if context.database_name == Some("temp") => {
            "temporary tables, views and triggers are refused, since the next closure may get another connection: use an \
             ordinary table, or WITH"
        }
        _ => return None,
    };
    Some(reason.to_owned())
}

fn reason_to_refuse_pragma(name: &str, value: Option<&str>) -> Option<String> {
    let is_in = |names: &[&str]| names.iter().any(|known| known.eq_ignore_ascii_case(name));
    if is_in(&PRAGMAS) || (value.is_none() && is_in(&READABLE_PRAGMAS)) {
        return None;
    }
    let reason = if is_in(&PRAGMAS_OF_FILES) {
        "the log takes the place of SQLite's files, journal and locks: leave it out"
    } else {
        "it would change the connection for later closures: set it for all of them with Config::on_connect"
    };
    Some(format!("PRAGMA {name} is refused, since {reason}"))
}
