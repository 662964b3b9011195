//! Counts its runs in a replicated SQLite database.

use quipu_sdk::{BoxError, system};
use quipu_sqlite::{Config, Database};

#[tokio::main]
#[allow(clippy::print_stdout, reason = "an example shows its result")]
async fn main() -> Result<(), BoxError> {
    let nodes = std::env::var("QUIPU_BOOTSTRAP").unwrap_or("127.0.0.1:7001".to_owned());
    let mut config = Config::new(nodes.split(','), "visits".parse()?, "copy");
    config.creates_log = true;
    let database = Database::open(config, system::environment()).await?;
    database.primary().await?;
    database.transaction(|sql| sql.execute("CREATE TABLE IF NOT EXISTS visits (at)", [])).await?;
    database.transaction(|sql| sql.execute("INSERT INTO visits VALUES (datetime())", [])).await?;
    let count: i64 = database.read(|sql| sql.query_one("SELECT count(*) FROM visits", [], |row| row.get(0))).await?;
    println!("visit {count}");
    database.close().await;
    Ok(())
}
