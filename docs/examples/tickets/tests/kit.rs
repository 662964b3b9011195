use quipu_sdk::{BoxError, LogName};

#[tokio::test(start_paused = true)]
async fn tickets_continue_without_the_leader() -> Result<(), BoxError> {
    let cluster = quipu_test::cluster(3).await;
    let tickets = tickets::open(cluster.client()).await?;
    assert_eq!(tickets.propose("next").await?, 1);

    let log: LogName = "tickets".parse()?;
    let leader = cluster.leader(&log).await;
    leader.cut_off();

    // The other two nodes elect a new leader, and the client finds it.
    assert_eq!(tickets.propose("next").await?, 2);
    Ok(())
}
