use quipu_sdk::{BoxError, Client, ClientConfig, LogConfig, LogName, system};

#[tokio::main]
async fn main() -> Result<(), BoxError> {
    let nodes = std::env::var("QUIPU_BOOTSTRAP")?;
    let client = Client::new(ClientConfig::new(nodes.split(',')), system::environment())?;
    let log: LogName = "scheduler".parse()?;
    client.create_log(&log, LogConfig::default()).await?;

    // A candidate waits here until it leads. Its name is its address, so that others can reach it.
    let lease = client.campaign(&log, "10.0.0.7:8080").await?;

    // An observer gets the present writer from the first call. Each later call waits for a change.
    let mut writers = client.watch_writer(&log);
    let seen = writers.next().await?;
    println!("{} has epoch {}, and leads: {}", seen.holder, seen.epoch, seen.is_leader);

    // An operator takes over, but only if nobody else has done so since.
    client.acquire_writer(&log, "operator").if_epoch(seen.epoch).await?;

    // The deposed leader learns of that.
    let reason = lease.lost().await;
    println!("lost: {reason}");
    Ok(())
}
