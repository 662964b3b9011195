//! Makes the configuration of a restored directory complete, and free of references to the original.

use std::collections::BTreeSet;
use std::io::ErrorKind;
use std::path::{Component, Path, PathBuf};

use tokio::fs::{self, File};
use tokio::io::AsyncWriteExt as _;

use super::error::{RestoreError, at};
use super::settings::{Recovery, lines};
use crate::backup::BackupInfo;
use crate::wal::LIMITS;

const MAIN_FILE: &str = "postgresql.conf";
const AUTO_FILE: &str = "postgresql.auto.conf";
/// Prefixes of the settings that name the original's files, or belong to an earlier recovery.
const SETTINGS_OF_ORIGINAL: [&str; 11] = [
    "archive_cleanup_command",
    "data_directory",
    "external_pid_file",
    "hba_file",
    "ident_file",
    "primary_slot_name",
    "promote_trigger_file",
    "recovery_end_command",
    "recovery_min_apply_delay",
    "recovery_target",
    "stats_temp_directory",
];
/// Prefixes of the settings that only a standby keeps, since it is meant to replace the primary.
const SETTINGS_OF_PRIMARY: [&str; 3] = ["archive_command", "archive_library", "archive_mode"];
const LOCAL_ACCESS: &str = "\
# Written by `restore`: the backup has no such file.
local  all          all                peer
local  replication  all                peer
host   all          all  127.0.0.1/32  scram-sha-256
host   replication  all  127.0.0.1/32  scram-sha-256
host   all          all  ::1/128       scram-sha-256
host   replication  all  ::1/128       scram-sha-256
";

/// Edits and adds the configuration files in the data directory `data`. `limits` are the lowest values of [`LIMITS`]
/// that the recovery needs.
///
/// 1. Disable the settings that refer to the original server.
/// 2. Write substitutes for the files that the backup lacks.
/// 3. Add the recovery settings, and raise each limit that is too low.
pub(super) async fn prepare(
    data: &Path,
    backup: &BackupInfo,
    limits: [u32; 5],
    recovery: &Recovery,
) -> Result<(), RestoreError> {
    let is_complete = disable_references(data, recovery.standby.is_some()).await?;
    let recorded = |name| backup.settings.get(name).cloned();
    if !is_complete {
        tracing::warn!("the backup lacks configuration files: {MAIN_FILE} gets the settings that recovery needs");
        let settings = BackupInfo::recorded_settings().filter_map(|name| Some((name, recorded(name)?)));
        append(&data.join(MAIN_FILE), &format!("\n# Of the original, written by `restore`.\n{}", lines(settings)))
            .await?;
    }
    for (name, content) in [("pg_hba.conf", LOCAL_ACCESS), ("pg_ident.conf", "")] {
        let path = data.join(name);
        if !fs::try_exists(&path).await.map_err(at(&path))? {
            append(&path, content).await?;
        }
    }
    let is_raised = |&(name, limit): &(_, u32)| recorded(name).and_then(|text| text.parse().ok()).unwrap_or(0) < limit;
    let raised = LIMITS.into_iter().zip(limits).filter(is_raised).map(|(name, limit)| (name, limit.to_string()));
    append(&data.join(AUTO_FILE), &(recovery.permanent_settings() + &lines(raised))).await?;
    append(&data.join(recovery.signal_file()), &recovery.recovery_only_settings()).await?;
    super::unpack::sync(data).await
}

/// Turns the lines that refer to the original into comments, in all configuration files and those that they include.
/// Returns false if one of these files is not in `data`.
async fn disable_references(data: &Path, is_standby: bool) -> Result<bool, RestoreError> {
    let mut files = vec![data.join(AUTO_FILE), data.join(MAIN_FILE)];
    let mut seen = BTreeSet::new();
    let mut is_complete = fs::try_exists(&files[1]).await.map_err(at(data))?;
    while let Some(path) = files.pop() {
        let content = match fs::read(&path).await {
            Err(error) if error.kind() == ErrorKind::NotFound => continue,
            _ if !seen.insert(path.clone()) => continue,
            content => content.map_err(at(&path))?,
        };
        let mut edited = Vec::with_capacity(content.len());
        for line in content.split_inclusive(|&byte| byte == b'\n') {
            let (name, value) = parse(&String::from_utf8_lossy(line));
            let is_in = |names: &[&str]| names.iter().any(|prefix| name.starts_with(prefix));
            let is_kept = if name.starts_with("include") {
                let found = included(&path, &name, &value).await;
                // An earlier restore includes its signal file, which is gone after recovery. That is no missing
                // configuration.
                is_complete &= found.is_some() || value.ends_with(".signal");
                let is_in_directory = found.is_some();
                files.extend(found.unwrap_or_default());
                is_in_directory
            } else {
                let shares_log_directory = name == "log_directory" && !is_inside(&value);
                let refers_to_original = shares_log_directory || is_in(&SETTINGS_OF_ORIGINAL);
                let uses_original_archive = !is_standby && is_in(&SETTINGS_OF_PRIMARY);
                !refers_to_original && !uses_original_archive
            };
            if !is_kept {
                tracing::info!("disabled {name} in {}", path.display());
                edited.extend_from_slice(b"# Disabled by `restore`: ");
            }
            edited.extend_from_slice(line);
        }
        if edited != content {
            fs::write(&path, edited).await.map_err(at(&path))?;
            super::unpack::sync(&path).await?;
        }
    }
    Ok(is_complete)
}

/// Returns the files that a directive of `file` includes; `None` unless they are in the data directory.
async fn included(file: &Path, directive: &str, value: &str) -> Option<Vec<PathBuf>> {
    let path = file.parent().filter(|_| is_inside(value))?.join(value);
    if directive != "include_dir" {
        return fs::try_exists(&path).await.ok()?.then(|| vec![path]);
    }
    let mut entries = fs::read_dir(path).await.ok()?;
    let mut files = Vec::new();
    while let Some(entry) = entries.next_entry().await.ok()? {
        let file = entry.path();
        if file.extension().is_some_and(|extension| extension == "conf") {
            files.push(file);
        }
    }
    Some(files)
}

/// Returns true if `path` is relative and has no `..`, so that it cannot lead out of its directory.
fn is_inside(path: &str) -> bool {
    Path::new(path).components().all(|part| matches!(part, Component::Normal(_) | Component::CurDir))
}

/// Returns the name in a line, in lower case, and its value up to the first quote in it.
fn parse(line: &str) -> (String, String) {
    let line = line.trim_start();
    let ends_name = |character: char| !character.is_alphanumeric() && !"_.".contains(character);
    let (name, rest) = line.split_at(line.find(ends_name).unwrap_or(line.len()));
    let rest = rest.trim_start_matches([' ', '\t', '=']);
    let value = match rest.strip_prefix('\'') {
        Some(quoted) => quoted.split('\'').next(),
        None => rest.split_whitespace().next(),
    };
    (name.to_ascii_lowercase(), value.unwrap_or_default().to_owned())
}

async fn append(path: &Path, text: &str) -> Result<(), RestoreError> {
    let write = async {
        let mut file = File::options().append(true).create(true).mode(0o600).open(path).await?;
        file.write_all(text.as_bytes()).await?;
        file.flush().await?;
        file.sync_all().await
    };
    write.await.map_err(at(path))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn references_are_disabled_in_included_files_too() {
        let data = tempfile::tempdir().expect("a directory");
        let path = |name: &str| data.path().join(name);
        std::fs::create_dir(path("conf.d")).expect("created");
        let main = "include_dir 'conf.d'\ninclude postgresql.conf\nlog_directory = 'log'\narchive_command = 'a'\n";
        std::fs::write(path(MAIN_FILE), main).expect("written");
        std::fs::write(path("conf.d/a.conf"), " Data_Directory='/old'\nport 1\nlog_directory = '/var/log'")
            .expect("written");
        let active = |name| {
            let content = std::fs::read_to_string(path(name)).expect("readable");
            content.lines().map(|line| parse(line).0).filter(|name| !name.is_empty()).collect::<Vec<_>>()
        };
        assert!(disable_references(data.path(), true).await.expect("edited"));
        assert_eq!((active(MAIN_FILE).len(), active("conf.d/a.conf")), (4, vec!["port".to_owned()]));

        std::fs::write(path(AUTO_FILE), "include '../old/more.conf'\n").expect("written");
        assert!(!disable_references(data.path(), false).await.expect("edited"));
        assert_eq!((active(MAIN_FILE).len(), active(AUTO_FILE).len()), (3, 0));
    }
}
