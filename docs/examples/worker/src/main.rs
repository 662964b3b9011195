//! Squares the numbers of a queue.

use quipu_sdk::{BoxError, Client, ClientConfig, QueueConfig, QueueName, WorkerConfig, system};

#[tokio::main]
async fn main() -> Result<(), BoxError> {
    let client = Client::new(ClientConfig::new(["127.0.0.1:7001"]), system::environment())?;
    let queue = client.queue(&"numbers".parse()?, &QueueName::default());
    queue.create(QueueConfig::default()).await?;
    let worker = queue.worker(WorkerConfig::default())?;
    loop {
        let job = worker.next().await?;
        let text = String::from_utf8_lossy(job.value.as_deref().unwrap_or_default());
        match text.parse::<i32>() {
            Ok(number) => {
                println!("{number} squared is {}", i64::from(number).pow(2));
                job.accept().await?;
            }
            Err(error) => job.reject(&error.to_string()).await?,
        }
    }
}
