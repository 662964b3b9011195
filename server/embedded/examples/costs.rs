//! Measures the start of the test kit and of a node, and an append through memory beside one over loopback.
#![expect(clippy::print_stdout, clippy::disallowed_methods, reason = "a measurement")]

use std::time::{Duration, Instant};

use quipu_embedded::Node;
use quipu_embedded::sdk::{BoxError, Client, LogConfig, LogName, ProducerConfig, system};

#[tokio::main]
async fn main() -> Result<(), BoxError> {
    let (directory, log): (_, LogName) = (tempfile::tempdir()?, "appends".parse()?);
    let [mut kit, mut start, mut memory, mut loopback] = [const { Vec::new() }; 4];
    for _ in 0..11 {
        timed(&mut kit, quipu_test::cluster(3)).await;
        let node = timed(&mut start, async {
            let node = Node::builder(1, directory.path()).peers([(1, "127.0.0.1:7491")]).start().await?;
            node.ready().await?;
            Ok::<_, BoxError>(node)
        });
        let node = node.await?;
        node.client().create_log(&log, LogConfig::default()).await?;
        let own = node.client().producer(&log, ProducerConfig::default())?;
        let remote =
            Client::new(node.client_config(), system::environment())?.producer(&log, ProducerConfig::default())?;
        for _ in 0..500 {
            timed(&mut memory, own.append(vec![own.record(vec![0; 128])])).await?;
            timed(&mut loopback, remote.append(vec![remote.record(vec![0; 128])])).await?;
        }
        node.shutdown().await;
    }
    for (name, mut times) in [("cluster(3)", kit), ("start", start), ("memory", memory), ("loopback", loopback)] {
        times.sort();
        println!("{name:<12}p50 {:>9.1?}   p99 {:>9.1?}", times[times.len() / 2], times[times.len() * 99 / 100]);
    }
    Ok(())
}

async fn timed<T>(times: &mut Vec<Duration>, work: impl Future<Output = T>) -> T {
    let began = Instant::now();
    let output = work.await;
    times.push(began.elapsed());
    output
}
