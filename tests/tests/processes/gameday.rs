//! For each fault of `quipu gameday`, the doctor names the cause, and its command mends it.

use quipu_tests::{Command, Ports, TIMEOUT, eventually, quipu};
use tokio::io::{AsyncBufReadExt as _, BufReader};

#[tokio::test(flavor = "multi_thread")]
async fn doctor_mends_nodes() {
    play("dead-node", "its process does not run").await;
    play("frozen-node", "its process is frozen").await;
    play("lost-directory", "its data directory is lost").await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "long: scale"]
async fn doctor_mends_a_full_disk() {
    play("full-disk", "The largest log is debug").await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "long: a slow variant"]
async fn doctor_mends_a_flipped_bit_and_a_forgotten_hold() {
    play("flipped-bit", "has returned wrong bytes").await;
    play("forgotten-hold", "the unused hold migration").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn doctor_mends_an_expired_certificate() {
    play("expired-certificate", "expired").await;
}

async fn play(fault: &str, cause: &str) {
    let ports = Ports::take();
    let mut game =
        Command::new(["gameday", "--fault", fault, "--calm", "1s", "--base-port", &ports.first().to_string()]).spawn();
    let mut lines = BufReader::new(game.stdout.take().expect("a pipe")).lines();
    let mut read_until = async |end: &str| {
        let mut exports = String::new();
        loop {
            match tokio::time::timeout(3 * TIMEOUT, lines.next_line()).await {
                Ok(Ok(Some(line))) if line.contains(end) => return exports,
                Ok(Ok(Some(line))) => exports.extend(line.contains("export ").then(|| line + "\n")),
                other => panic!("{fault}: expected {end:?}, and got {other:?}"),
            }
        }
    };
    let exports = read_until("Something is wrong").await;
    let shell = |line: &str| {
        Command::program("sh", ["-c", &format!("quipu() {{ '{}' \"$@\"; }}\n{exports}{line}", quipu().display())])
    };
    let finding = eventually(&format!("the doctor's first finding is {cause:?}"), async || {
        // Other tests share the disk.
        let report = shell("quipu doctor --json --ignore slow-fsync").run().await.exits_with(1).json();
        Some(report["findings"][0].clone())
            .filter(|finding| finding.to_string().contains(cause))
            .ok_or(report.to_string())
    })
    .await;
    shell(finding["command"].as_str().expect("a command")).succeeds().await;
    read_until("Mended after").await;
    read_until("acknowledged records are intact").await;
    assert!(game.wait().await.expect("its end").success());
}
