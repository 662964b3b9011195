//! Inputs that fail, change or are empty, and outputs that two commands write.

use std::fs::{self, File};
use std::time::SystemTime;

use quipu_sdk::LogConfig;
use quipu_tests::{Cluster, Command, eventually, within};
use tokio::process::Child;

use crate::checkpoints::state;

/// A log that keeps one checkpoint and the records after it: "good" at offset 1, and "b".
async fn with_good_checkpoint() -> Cluster {
    let cluster = Cluster::start(1).await;
    let config = LogConfig::default().keep_checkpoints(1).trim_to_checkpoint(true);
    cluster.create_with("users", config).await;
    cluster.quipu(["append", "users"]).input("a\nb\n").succeeds().await;
    cluster.quipu(["checkpoint", "put", "users", "--offset", "1"]).input("good").succeeds().await;
    cluster
}

async fn is_unchanged(cluster: &Cluster) {
    cluster.quipu(["checkpoint", "get", "users"]).succeeds().await.prints("good");
    cluster.quipu(["read", "users"]).succeeds().await.prints("b\n");
}

/// Starts `command`, and returns once it has read more than `bytes` of the file at `path`.
async fn has_read_beyond(command: Command, path: &std::path::Path, bytes: u64) -> Child {
    let child = command.spawn();
    let process = format!("/proc/{}", child.id().expect("it runs"));
    eventually("the command reads its file", async || {
        let files = fs::read_dir(format!("{process}/fd")).map_err(|error| error.to_string())?.flatten();
        let mut open = files.filter(|file| fs::read_link(file.path()).is_ok_and(|target| target == path));
        let number = open.next().ok_or("it is not open")?.file_name();
        let info = fs::read_to_string(format!("{process}/fdinfo/{}", number.display())).unwrap_or_default();
        let position = info.lines().find_map(|line| line.strip_prefix("pos:")?.trim().parse::<u64>().ok());
        if position.is_some_and(|position| position > bytes) { Ok(()) } else { Err(info) }
    })
    .await;
    child
}

async fn is_refused_for_a_change(child: Child) {
    let output = within(child.wait_with_output()).await.expect("it ends");
    let complaint = String::from_utf8_lossy(&output.stderr);
    assert!(output.status.code() == Some(1) && complaint.contains("has changed while it was read"), "{output:?}");
}

#[tokio::test(flavor = "multi_thread")]
async fn empty_state_or_failed_command_replaces_no_checkpoint() {
    let cluster = with_good_checkpoint().await;
    let of = |script| cluster.quipu(["checkpoint", "put", "users", "--offset", "2", "--", "sh", "-c", script]);
    cluster.quipu(["checkpoint", "put", "users", "--offset", "2"]).is_refused().await.complains_of("--allow-empty");
    of("true").is_refused().await.complains_of("the output of sh is empty");
    of("echo half; exit 7").is_refused().await.complains_of("exit status: 7");
    of("echo half; exec >&-; kill -9 $$").is_refused().await.complains_of("SIGKILL");
    is_unchanged(&cluster).await;
    cluster.quipu(["checkpoint", "abort", "users", "5"]).succeeds().await.prints("there is no upload 5 of users\n");

    of("echo whole").succeeds().await;
    cluster.quipu(["checkpoint", "get", "users"]).succeeds().await.prints("whole\n");
    cluster.quipu(["checkpoint", "put", "users", "--offset", "2", "--allow-empty"]).succeeds().await;
    cluster.quipu(["checkpoint", "get", "users"]).succeeds().await.prints("");
}

#[tokio::test(flavor = "multi_thread")]
async fn file_that_changes_during_a_put_replaces_no_checkpoint() {
    let cluster = with_good_checkpoint().await;
    let path = cluster.directory().canonicalize().expect("it exists").join("state");
    let changes: [fn(&File) -> std::io::Result<()>; 2] =
        [|file| file.set_len(1 << 20), |file| file.set_modified(SystemTime::UNIX_EPOCH)];
    for change in changes {
        // The file is sparse. A put of all of it would take minutes.
        let file = File::create(&path).expect("a file");
        file.set_len(100 << 30).expect("is extended");
        let put = cluster.quipu(["checkpoint", "put", "users", "--offset", "2", path.to_str().expect("text")]);
        let put = has_read_beyond(put, &path, 0).await;
        change(&file).expect("is changed");
        is_refused_for_a_change(put).await;
        is_unchanged(&cluster).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn append_stores_no_unfinished_line_of_a_failed_input() {
    let cluster = Cluster::start(1).await;
    cluster.create("orders").await;
    let script = "printf 'a\\nha'; exit 7";
    cluster.quipu(["append", "orders", "--expect-end", "5"]).is_refused().await.complains_of("the input is empty");
    let all_or_none = cluster.quipu(["append", "orders", "--expect-end", "0", "--", "sh", "-c", script]);
    all_or_none.is_refused().await.complains_of("exit status: 7");
    let lines = cluster.quipu(["append", "orders", "--", "sh", "-c", script]);
    lines.is_refused().await.complains_of("1 record was appended at 0..1, and none from line 2 on");
    cluster.quipu(["read", "orders"]).succeeds().await.prints("a\n");

    // More lines than the command reads without an acknowledgement.
    let path = cluster.directory().canonicalize().expect("it exists").join("lines");
    fs::write(&path, "ab\n".repeat(400_000)).expect("is written");
    cluster.node(1).pause();
    let append = cluster.quipu(["append", "orders", "--file", path.to_str().expect("text")]);
    // The command checks the file after each read of 256 KiB. Only a second read shows that it has accepted the first.
    let append = has_read_beyond(append, &path, 256 << 10).await;
    File::options().write(true).open(&path).and_then(|file| file.set_len(900_001)).expect("is cut within a line");
    cluster.node(1).goes_on();
    is_refused_for_a_change(append).await;
    let last = cluster.describe("orders").await.range.end().get() - 1;
    cluster.quipu(["read", "orders", "--from", &last.to_string()]).succeeds().await.prints("ab\n");
}

#[tokio::test(flavor = "multi_thread")]
async fn two_downloads_do_not_write_one_file() {
    let cluster = Cluster::start(1).await;
    cluster.create("users").await;
    cluster.quipu(["checkpoint", "put", "users", "--offset", "0"]).input(state(1, 1 << 10)).succeeds().await;
    let path = cluster.directory().join("copy");
    let other = File::create(path.with_extension("partial")).expect("a file");
    other.lock().expect("the file is free");
    let get = || cluster.quipu(["checkpoint", "get", "users", path.to_str().expect("text")]);
    get().is_refused().await.complains_of("another download writes");
    drop(other);
    get().succeeds().await;
}
