use quipu_sdk::{BoxError, ProposeError, Replica};
use settings::Settings;

/// Adds one to the setting `visits`, and returns its new value.
async fn count_visit(replica: &Replica<Settings>) -> Result<u64, BoxError> {
    loop {
        // One read returns both, so the value is exactly that of the offset.
        let (stored, end) = replica.read(|state| (state.values.get("visits").cloned(), state.next_offset())).await?;
        let visits = stored.as_deref().unwrap_or("0").parse::<u64>()? + 1;
        let command = serde_json::to_vec(&("visits", visits.to_string()))?;
        match replica.propose_at(end, command).await {
            Ok(_) => return Ok(visits),
            // Another command came in between. Nothing was appended, so read again.
            Err(ProposeError::OffsetMismatch { .. }) => continue,
            Err(error) => return Err(error.into()),
        }
    }
}

#[tokio::main]
async fn main() -> Result<(), BoxError> {
    let replica = settings::open().await?;
    println!("visit {}", count_visit(&replica).await?);
    replica.close().await;
    Ok(())
}
