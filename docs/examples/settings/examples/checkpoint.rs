use quipu_sdk::BoxError;

#[tokio::main]
async fn main() -> Result<(), BoxError> {
    let replica = settings::open().await?;
    replica.caught_up().await?;
    let checkpoint = replica.checkpoint().await?;
    println!("checkpoint at offset {}", checkpoint.offset);
    replica.close().await;
    Ok(())
}
