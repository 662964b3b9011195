//! `quipu resync list`.

use clap::Args;
use quipu_admin::failure::Failure;
use quipu_admin::status::phase_name;
use quipu_output::{self as output, Table};
use quipu_sdk::{ByteCount, Client, Offset};
use serde::Serialize;

use crate::report;

/// List the resync sessions of the cluster.
///
/// A session is listed while it reads, and for 3 s afterwards. `node` is the Quipu node that it last read
/// from, and `lag` the number of records from its next offset to the log's end.
#[derive(Debug, Args)]
pub(super) struct ListArguments {
    /// Print one line of JSON for each session.
    #[arg(long)]
    json: bool,
}

#[derive(Serialize)]
struct JsonSession<'a> {
    log: &'a str,
    name: &'a str,
    node: u64,
    phase: &'static str,
    done_bytes: u64,
    total_bytes: u64,
    next: Option<Offset>,
    lag: Option<u64>,
}

pub(super) async fn run(arguments: &ListArguments, client: &Client) -> Result<(), Failure> {
    let sessions = client.resync_sessions().await?;
    let sessions = sessions.iter().map(|session| JsonSession {
        log: &session.log,
        name: &session.name,
        node: session.node.get(),
        phase: phase_name(session.phase),
        done_bytes: session.done_bytes,
        total_bytes: session.total_bytes,
        next: session.next,
        lag: session.lag,
    });
    if arguments.json {
        for session in sessions {
            output::print_json(&session)?;
        }
        return Ok(());
    }
    if sessions.len() == 0 {
        report("there is no resync session");
        return Ok(());
    }
    let mut table = Table::new(["log", "name", " node", "phase", " received", " of", " next", " lag"]);
    for JsonSession { log, name, node, phase, done_bytes, total_bytes, next, lag } in sessions {
        let [next, lag] =
            [next.map(Offset::get), lag].map(|number| number.map_or("-".to_owned(), |number| number.to_string()));
        table.row([&log, &name, &node, &phase, &ByteCount(done_bytes), &ByteCount(total_bytes), &next, &lag]);
    }
    Ok(table.write(&mut output::for_people(), "")?)
}
