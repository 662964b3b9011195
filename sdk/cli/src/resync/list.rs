//! `quipu resync list`.

use clap::Args;
use quipu_output::{self as output, Table};
use quipu_sdk::{ByteCount, Client, Offset};
use serde::Serialize;

use crate::failure::Failure;
use crate::report;
use crate::transfer_bar::phase_name;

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
    let sessions = sessions.iter().map(|it| JsonSession {
        log: &it.log,
        name: &it.name,
        node: it.node.get(),
        phase: phase_name(it.phase),
        done_bytes: it.done_bytes,
        total_bytes: it.total_bytes,
        next: it.next,
        lag: it.lag,
    });
    if arguments.json {
        return Ok(sessions.into_iter().try_for_each(|session| output::print_json(&session))?);
    }
    if sessions.len() == 0 {
        report("there is no resync session");
        return Ok(());
    }
    let mut table = Table::new(["log", "name", " node", "phase", " received", " of", " next", " lag"]);
    for JsonSession { log, name, node, phase, done_bytes, total_bytes, next, lag } in sessions {
        let [next, lag] = [next.map(Offset::get), lag].map(|number| number.map_or("-".to_owned(), |it| it.to_string()));
        table.row([&log, &name, &node, &phase, &ByteCount(done_bytes), &ByteCount(total_bytes), &next, &lag]);
    }
    Ok(table.write(&mut output::for_people(), "")?)
}
