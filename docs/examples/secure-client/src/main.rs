//! Logs in to a secure cluster as the user `billing`, and prints the log `orders`.

use quipu_sdk::{Client, ClientConfig, LogName, Login, ReaderConfig, system};

#[tokio::main]
async fn main() -> Result<(), Box<dyn std::error::Error>> {
    // ANCHOR: login
    let secret = std::fs::read_to_string("../billing.secret")?;
    let mut config = ClientConfig::new(["127.0.0.1:7001"]);
    config.login = Some(Login::new("billing".parse()?, &secret.trim_end().parse()?));

    // The client verifies each node with the ca.crt in this directory, before it sends the secret.
    let environment = system::environment_with_tls("../billing-certs")?;
    let client = Client::new(config, environment)?;
    // ANCHOR_END: login

    let orders: LogName = "orders".parse()?;
    let mut reader = client.reader(&orders, ReaderConfig::default())?;
    while let Some(record) = reader.next().await? {
        let value = record.value.unwrap_or_default();
        println!("{}", String::from_utf8_lossy(&value));
    }
    Ok(())
}
