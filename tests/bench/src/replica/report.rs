//! Result of `quipu-bench replica`.

use std::io::{self, Write};

use quipu_cli::bench::rounded;
use quipu_output as output;
use quipu_output::{Table, counted};
use serde::Serialize;
use serde_json::json;

use super::ReplicaArguments;
use crate::figures;

/// Rate and latency of one kind of call.
#[derive(Clone, Copy, Serialize)]
pub(super) struct Run {
    pub(super) per_second: f64,
    pub(super) p50_ms: f64,
    pub(super) p99_ms: f64,
}

/// Two runs, of which one directly followed the other.
#[derive(Clone, Copy, Serialize)]
pub(super) struct Pair {
    pub(super) plain: Run,
    pub(super) replica: Run,
}

/// Pairs, and the medians over them.
#[derive(Serialize)]
pub(super) struct Comparison {
    plain: Run,
    replica: Run,
    /// The replica's rate, divided by the plain one of the same pair.
    ratio: f64,
    /// The replica's latency, minus the plain one of the same pair.
    added_p50_ms: f64,
    added_p99_ms: f64,
    pairs: Vec<Pair>,
}

impl Comparison {
    /// Requires at least one pair.
    pub(super) fn of(pairs: Vec<Pair>) -> Self {
        let medians = |side: fn(&Pair) -> Run| Run {
            per_second: median(&pairs, |pair| side(pair).per_second),
            p50_ms: median(&pairs, |pair| side(pair).p50_ms),
            p99_ms: median(&pairs, |pair| side(pair).p99_ms),
        };
        let (plain, replica) = (medians(|pair| pair.plain), medians(|pair| pair.replica));
        Self {
            plain,
            replica,
            ratio: median(&pairs, |pair| pair.replica.per_second / pair.plain.per_second),
            added_p50_ms: median(&pairs, |pair| pair.replica.p50_ms - pair.plain.p50_ms),
            added_p99_ms: median(&pairs, |pair| pair.replica.p99_ms - pair.plain.p99_ms),
            pairs,
        }
    }

    fn write(&self, output: &mut impl Write, plain: &str, replica: &str) -> io::Result<()> {
        let Self { ratio, added_p50_ms, added_p99_ms, .. } = self;
        let mut table = Table::new(["call", " per second", " p50 ms", " p99 ms"]);
        for (name, Run { per_second, p50_ms, p99_ms }) in [(plain, self.plain), (replica, self.replica)] {
            table.row([&name, &format!("{per_second:.0}"), &format!("{p50_ms:.3}"), &format!("{p99_ms:.3}")]);
        }
        let [p50, p99] = [added_p50_ms, added_p99_ms].map(|added| format!("{added:+.3}"));
        table.row([&"within a pair", &format!("× {ratio:.3}"), &p50, &p99]);
        writeln!(output)?;
        table.write(output, "  ")
    }
}

fn median(pairs: &[Pair], value: impl Fn(&Pair) -> f64) -> f64 {
    let values: Vec<f64> = pairs.iter().map(value).collect();
    rounded(figures::median(&values))
}

pub(super) fn print(arguments: &ReplicaArguments, writes: &Comparison, reads: &Comparison) -> io::Result<()> {
    if arguments.json {
        return output::print_json(&json!({
            "keys": arguments.keys,
            "value_bytes": arguments.value_bytes,
            "in_flight": arguments.in_flight,
            "replicas": arguments.replicas(),
            "proposers": arguments.proposers,
            "seconds_per_run": rounded(arguments.duration.as_secs_f64()),
            "writes": writes,
            "reads": reads,
        }));
    }
    let mut output = output::for_people();
    writeln!(
        output,
        "{} with values of {}, {} of which {} used, {} in flight: medians of {}",
        counted(arguments.keys.into(), "key", "keys"),
        counted(arguments.value_bytes.into(), "byte", "bytes"),
        counted(arguments.replicas().into(), "replica", "replicas"),
        counted(arguments.proposers.into(), "is", "are"),
        counted(arguments.in_flight.into(), "call", "calls"),
        counted(arguments.pairs.into(), "pair", "pairs"),
    )?;
    writes.write(&mut output, "Producer::send", "Replica::propose")?;
    reads.write(&mut output, "Client::barrier", "Replica::read")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ratio_is_the_median_of_the_ratios_within_pairs() {
        let run = |per_second| Run { per_second, p50_ms: 1.0, p99_ms: 2.0 };
        let rates = [(100.0, 50.0), (200.0, 200.0), (400.0, 100.0)];
        let pairs = rates.map(|(plain, replica)| Pair { plain: run(plain), replica: run(replica) });
        assert_eq!(Comparison::of(pairs.to_vec()).ratio, 0.5);
        assert_eq!(Comparison::of(pairs[..2].to_vec()).ratio, 0.75);
    }
}
