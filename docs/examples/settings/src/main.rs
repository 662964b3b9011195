use quipu_sdk::BoxError;

#[tokio::main]
async fn main() -> Result<(), BoxError> {
    let replica = settings::open().await?;
    for line in std::io::stdin().lines() {
        // Returns once the command is on the disks of a majority, and applied here.
        let previous = replica.propose(line?).await?;
        println!("before: {previous:?}");
    }
    // Includes every command that was acknowledged to any process.
    let values = replica.read(|settings| settings.values.clone()).await?;
    println!("state: {values:?}");
    replica.close().await;
    Ok(())
}
