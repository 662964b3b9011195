use quipu_sdk::{BoxError, Client, ClientConfig, Environment, LogName, system};
use settings::Settings;

/// Prints the answer that a readiness probe would get.
fn probe(environment: &Environment) {
    match environment.states.why_not_ready() {
        None => println!("ready"),
        Some(reason) => println!("not ready: {reason}"),
    }
}

#[tokio::main]
async fn main() -> Result<(), BoxError> {
    let nodes = std::env::var("QUIPU_BOOTSTRAP")?;
    // The environment knows the replicas of all clients that use it.
    let environment = system::environment();
    let client = Client::new(ClientConfig::new(nodes.split(',')), environment.clone())?;
    let log: LogName = "settings".parse()?;
    let replica = client.replica(&log, Settings::default()).name("web-1").start().await?;

    replica.caught_up().await?;
    println!("{}", *replica.progress().borrow());
    probe(&environment);

    replica.stopped().await;
    probe(&environment);

    tokio::signal::ctrl_c().await?;
    replica.close().await;
    Ok(())
}
