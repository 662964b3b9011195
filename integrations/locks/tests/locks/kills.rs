//! Three real processes, which are killed at random while clients compete for a lock and write.
#![expect(clippy::disallowed_methods, reason = "real processes and real time")]

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::path::Path;
use std::process::Stdio;
use std::time::{Duration, Instant};

use futures_util::future::join_all;
use quipu_locks::Answer;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::process::{Child, Command};
use tokio::sync::{Mutex, watch};
use tokio::time::{sleep, timeout};

const TTL: Duration = Duration::from_secs(1);

/// The tests use the same ports, one after the other.
static PORTS: Mutex<()> = Mutex::const_new(());

/// Each run of the tests has a loopback address of its own.
fn address(port: u64) -> String {
    let [_, high, middle, low] = std::process::id().to_be_bytes();
    format!("127.{}.{middle}.{low}:{port}", high + 1)
}

fn below(bound: u64) -> u64 {
    quipu_test::sdk::system::environment().random.below(bound)
}

async fn start(id: u64, directory: &Path) -> Child {
    let mut command = Command::new(env!("CARGO_BIN_EXE_quipu-locks"));
    command.arg(id.to_string()).arg(directory.join(id.to_string())).arg(address(7410 + id));
    command.arg("--peers").arg([7401, 7402, 7403].map(address).join(","));
    let mut child = command.stdout(Stdio::piped()).kill_on_drop(true).spawn().unwrap();
    child.stdout.as_mut().unwrap().read_u8().await.expect("it prints a line once it serves");
    child
}

/// Asks any process.
async fn call(request: &str, body: &str) -> Option<Answer> {
    let mut connection = tokio::net::TcpStream::connect(address(7411 + below(3))).await.ok()?;
    let request = format!("{request} HTTP/1.0\r\nContent-Length: {}\r\n\r\n{body}", body.len());
    connection.write_all(request.as_bytes()).await.ok()?;
    let mut response = String::new();
    connection.read_to_string(&mut response).await.ok()?;
    serde_json::from_str(response.split_once("\r\n\r\n")?.1).ok()
}

#[tokio::test]
async fn two_kills_lose_no_write_and_give_no_lock_to_two_owners() {
    lose_no_write_and_give_no_lock_to_two_owners(2).await;
}

#[tokio::test]
#[ignore = "long: a search"]
async fn ten_kills_lose_no_write_and_give_no_lock_to_two_owners() {
    lose_no_write_and_give_no_lock_to_two_owners(10).await;
}

async fn lose_no_write_and_give_no_lock_to_two_owners(kills: u32) {
    let _ports = PORTS.lock().await;
    let directory = tempfile::tempdir().unwrap();
    let mut processes: BTreeMap<_, _> =
        (1..).zip(join_all((1..=3).map(|id| start(id, directory.path()))).await).collect();
    let (holds, writes) = (RefCell::new(Vec::new()), watch::Sender::new(Vec::new()));
    let compete = async |client: u64| {
        for attempt in 0..=u64::MAX {
            sleep(Duration::from_millis(below(10))).await;
            let (owner, asked) = (format!("{client}-{attempt}"), Instant::now());
            let lock = call(&format!("PUT /locks/door?owner={owner}&ttl_ms={}", TTL.as_millis()), "").await;
            let Some(Answer { ok: true, token, .. }) = lock else { continue };
            let from = Instant::now();
            if let Some(written) = call(&format!("PUT /values/{owner}"), &owner).await {
                writes.send_modify(|writes| writes.push((owner, written)));
            }
            let mut until = asked + TTL;
            // The others have to wait for the expiry of some.
            if below(20) > 0 {
                until = until.min(Instant::now());
                call(&format!("DELETE /locks/door?token={token}"), "").await;
            }
            holds.borrow_mut().push((token, from, until));
        }
    };
    let progress = async || {
        let before = writes.borrow().len();
        writes.subscribe().wait_for(|writes| writes.len() > before + 2).await.map(drop).unwrap();
    };
    let kill = async {
        for _ in 0..kills {
            progress().await;
            let id = 1 + below(3);
            processes.get_mut(&id).unwrap().kill().await.unwrap();
            progress().await;
            processes.insert(id, start(id, directory.path()).await);
        }
    };
    tokio::select! {
        _ = join_all((0..4).map(compete)) => {}
        killed = timeout(Duration::from_secs(600), kill) => killed.expect("the service continues"),
    }
    let mut holds = holds.take();
    holds.sort();
    for (earlier, later) in holds.iter().zip(&holds[1..]) {
        assert!(earlier.0 < later.0 && earlier.2 <= later.1, "{earlier:?} overlaps {later:?}");
    }
    for (key, written) in writes.send_replace(Vec::new()) {
        assert_eq!(call(&format!("GET /values/{key}"), "").await, Some(written));
    }
    for process in processes.values_mut() {
        process.kill().await.unwrap();
    }
}
