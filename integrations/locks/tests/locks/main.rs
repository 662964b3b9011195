//! The service in the test kit, in the simulator, and as real processes.

mod kills;
mod simulated;
mod states;

use std::time::Duration;

use quipu_locks::{Answer, Request, Service};
use quipu_test::Node;
use tokio::time::sleep;

async fn on(node: &Node) -> Service {
    Service::start(&node.client(), &node.environment()).await.unwrap()
}

async fn acquire(service: &Service, owner: &str) -> Answer {
    service.execute(Request::Acquire("door".into(), owner.into(), 3_600_000)).await.unwrap()
}

#[tokio::test(start_paused = true)]
async fn lock_expires_an_hour_after_its_last_renewal() {
    let cluster = quipu_test::cluster(3).await;
    let (one, two) = (on(cluster.node(1)).await, on(cluster.node(2)).await);
    let pass_40_minutes = async || {
        sleep(Duration::from_secs(10)).await;
        cluster.advance(Duration::from_secs(40 * 60));
        sleep(Duration::from_secs(10)).await;
    };
    let first = acquire(&one, "ada").await;
    pass_40_minutes().await;
    assert_eq!(acquire(&one, "ada").await, first);
    cluster.node(1).cut_off();
    pass_40_minutes().await;
    assert!(!acquire(&two, "bob").await.ok);
    pass_40_minutes().await;
    let second = acquire(&two, "bob").await;
    assert!(second.ok && second.token > first.token);
    assert!(!two.execute(Request::Release("door".into(), first.token)).await.unwrap().ok);
}

#[tokio::test(start_paused = true)]
async fn watch_outlives_the_leader() {
    let cluster = quipu_test::cluster(3).await;
    let (one, two) = (on(cluster.node(1)).await, on(cluster.node(2)).await);
    let put = async |value: &str| one.execute(Request::Put("colour".into(), value.into())).await.unwrap();
    let (seen, written) = tokio::join!(two.watch("colour", put("red").await.token), async {
        cluster.leader(&"locks".parse().unwrap()).await.kill();
        put("blue").await
    });
    assert_eq!(seen.unwrap(), written);
}
