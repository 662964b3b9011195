use quipu_sdk::{BoxError, system};
use quipu_sqlite::{Config, Database, LocalCopy};

/// Returns the intact copy with the most transactions. Needs no cluster.
fn newest_copy(directories: impl Iterator<Item = String>) -> Result<LocalCopy, BoxError> {
    let mut intact = Vec::new();
    for directory in directories {
        let Some(copy) = LocalCopy::inspect(&directory)? else { continue };
        println!("{directory}: offset {}, intact: {}", copy.position.next, copy.is_intact);
        if copy.is_intact {
            intact.push(copy);
        }
    }
    let newest = intact.into_iter().max_by_key(|copy| copy.position.next);
    Ok(newest.ok_or("no copy is intact")?)
}

#[tokio::main]
async fn main() -> Result<(), BoxError> {
    let newest = newest_copy(std::env::args().skip(1))?;

    // Both the log and the directory are new, so that nothing that exists is changed.
    let nodes = std::env::var("QUIPU_BOOTSTRAP")?;
    let mut config = Config::new(nodes.split(','), "visits-rescued".parse()?, "rescued");
    config.creates_log = true;
    let database = Database::open(config, system::environment()).await?;
    database.primary().await?;
    database.import(newest.path).await?;

    let count: i64 = database.read(|sql| sql.query_one("SELECT count(*) FROM visits", [], |row| row.get(0))).await?;
    println!("rescued {count} visits");
    database.close().await;
    Ok(())
}
