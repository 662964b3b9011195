use quipu_sdk::BoxError;

#[tokio::main]
async fn main() -> Result<(), BoxError> {
    let replica = settings::open().await?;
    match replica.propose("this is not JSON").await {
        Ok(previous) => println!("applied, before: {previous:?}"),
        Err(error) if error.has_no_side_effects() => println!("failed: {error}"),
        // The command may be in the log, so a repetition could apply it twice.
        Err(error) => println!("do not repeat it: {error}"),
    }
    replica.close().await;
    Ok(())
}
