//! Result of `quipu bench append`.
//!
//! The cost on the nodes is the difference of the counters in `status` before and after the run,
//! summed over the nodes that have a replica of the log. Other work of the cluster counts, too:
//! measure an idle one.

use std::collections::BTreeSet;
use std::io::Write as _;
use std::time::Duration;

use owo_colors::OwoColorize as _;
use quipu_admin::failure::Failure;
use quipu_output::{self as output, counted, grouped};
use quipu_sdk::{ClusterStatus, NodeId, WriterEpoch};
use serde_json::{Value, json};

use super::super::{per, per_second, rounded};
use super::{AppendArguments, Run};

/// Cost of the run on the nodes with a replica, summed.
pub(super) struct Cost {
    cpu: Duration,
    fsyncs: u64,
    commits: u64,
    /// Bytes written by journal commits.
    written_bytes: u64,
    /// Bytes written by the metadata store.
    metadata_bytes: u64,
    /// Bytes of zeros that the journal has written ahead of small commits.
    prepared_bytes: u64,
}

impl Cost {
    fn total_bytes(&self) -> u64 {
        self.written_bytes + self.prepared_bytes + self.metadata_bytes
    }

    /// Returns `None` if a node was down or was restarted during the run.
    pub(super) fn between(before: &ClusterStatus, after: &ClusterStatus, nodes: &BTreeSet<NodeId>) -> Option<Self> {
        let mut cost =
            Self { cpu: Duration::ZERO, fsyncs: 0, commits: 0, written_bytes: 0, metadata_bytes: 0, prepared_bytes: 0 };
        for &node in nodes {
            let counters_in = |status: &ClusterStatus| {
                let node = status.nodes.iter().find(|status| status.id == node)?;
                Some((node.cpu, node.journal?))
            };
            let (cpu_before, before) = counters_in(before)?;
            let (cpu_after, after) = counters_in(after)?;
            cost.cpu += cpu_after.checked_sub(cpu_before)?;
            cost.fsyncs += after.fsyncs.checked_sub(before.fsyncs)?;
            cost.commits += after.commits.checked_sub(before.commits)?;
            cost.written_bytes += after.written_bytes.checked_sub(before.written_bytes)?;
            cost.metadata_bytes += after.metadata_bytes.checked_sub(before.metadata_bytes)?;
            cost.prepared_bytes += after.prepared_bytes.checked_sub(before.prepared_bytes)?;
        }
        Some(cost)
    }
}

/// A run and its cost.
pub(super) struct Report<'a> {
    pub(super) arguments: &'a AppendArguments,
    /// Writer epoch of the appends.
    pub(super) epoch: Option<WriterEpoch>,
    pub(super) run: &'a Run,
    pub(super) replicas: u64,
    pub(super) cost: Option<Cost>,
}

impl Report<'_> {
    fn payload_bytes(&self) -> u64 {
        self.arguments.records * u64::from(self.arguments.record_bytes)
    }

    fn records_per_second(&self) -> f64 {
        per_second(self.arguments.records, self.run.elapsed)
    }

    fn megabytes_per_second(&self) -> f64 {
        per_second(self.payload_bytes(), self.run.elapsed) / 1e6
    }

    fn cpu_micros_per_record(&self, cost: &Cost) -> f64 {
        per(u64::try_from(cost.cpu.as_micros()).unwrap_or(u64::MAX), self.arguments.records)
    }

    fn fsyncs_per_record_and_replica(&self, cost: &Cost) -> f64 {
        per(cost.fsyncs, self.arguments.records * self.replicas)
    }

    fn per_payload_byte_and_replica(&self, bytes: u64) -> f64 {
        per(bytes, self.payload_bytes() * self.replicas)
    }

    pub(super) fn as_json(&self) -> Value {
        let arguments = self.arguments;
        let cost = self.cost.as_ref().map(|cost| {
            json!({
                "cpu_micros_per_record": rounded(self.cpu_micros_per_record(cost)),
                "fsyncs_per_record_and_replica": rounded(self.fsyncs_per_record_and_replica(cost)),
                "commits": cost.commits,
                "fsyncs": cost.fsyncs,
                "written_per_payload_byte_and_replica":
                    rounded(self.per_payload_byte_and_replica(cost.total_bytes())),
                "prepared_per_payload_byte_and_replica":
                    rounded(self.per_payload_byte_and_replica(cost.prepared_bytes)),
                "journal_bytes": cost.written_bytes,
                "metadata_bytes": cost.metadata_bytes,
                "prepared_bytes": cost.prepared_bytes,
            })
        });
        json!({
            "log": arguments.log,
            "records": arguments.records,
            "record_bytes": arguments.record_bytes,
            "records_per_call": arguments.records_per_call,
            "producers": arguments.producers,
            "in_flight": arguments.in_flight,
            "compression": arguments.compression.as_str(),
            "idempotent": !arguments.no_idempotence,
            "conditional": arguments.conditional,
            "epoch": self.epoch.map(WriterEpoch::get),
            "replicas": self.replicas,
            "seconds": rounded(self.run.elapsed.as_secs_f64()),
            "records_per_second": rounded(self.records_per_second()),
            "megabytes_per_second": rounded(self.megabytes_per_second()),
            "latency_ms": self.run.calls.as_json(),
            "servers": cost,
        })
    }

    /// Text for the conditions of the appends.
    fn mode(&self) -> String {
        let mut mode = if self.arguments.no_idempotence { "not idempotent" } else { "idempotent" }.to_owned();
        if let Some(epoch) = self.epoch {
            mode += &format!(", under epoch {epoch}");
        }
        if self.arguments.conditional {
            mode += ", conditional on the log's end";
        }
        mode
    }

    pub(super) fn print(&self) -> Result<(), Failure> {
        let AppendArguments { log, records, record_bytes, records_per_call, producers, in_flight, .. } = self.arguments;
        let mut output = output::for_people();
        writeln!(
            output,
            "{} of {} to {log}: {} per call, {} in flight, {}",
            counted(*records, "record", "records"),
            counted((*record_bytes).into(), "byte", "bytes"),
            grouped((*records_per_call).into()),
            counted((producers * in_flight).into(), "call", "calls"),
            counted(self.replicas, "replica", "replicas"),
        )?;
        writeln!(output, "  mode           {}", self.mode())?;
        let rate = format!("{:.0}", self.records_per_second());
        writeln!(output, "  acknowledged   {} records/s  {:.1} MB/s", rate.bold(), self.megabytes_per_second())?;
        let latency = |percent| self.run.calls.milliseconds(percent);
        writeln!(
            output,
            "  latency        p50 {:.2} ms  p90 {:.2} ms  p99 {:.2} ms  p99.9 {:.2} ms  ({})",
            latency(50.0),
            latency(90.0),
            latency(99.0),
            latency(99.9),
            counted(self.run.calls.count(), "call", "calls"),
        )?;
        let Some(cost) = &self.cost else {
            writeln!(output, "  servers        unknown: a node was down or was restarted during the run")?;
            return Ok(());
        };
        writeln!(
            output,
            "  server CPU     {:.1} µs per record, on all nodes together",
            self.cpu_micros_per_record(cost)
        )?;
        writeln!(output, "  fsyncs         {:.3} per record and replica", self.fsyncs_per_record_and_replica(cost))?;
        writeln!(
            output,
            "  written        {:.3} bytes per payload byte and replica  (journal {:.3}, zeros {:.3}, metadata {:.3})",
            self.per_payload_byte_and_replica(cost.total_bytes()),
            self.per_payload_byte_and_replica(cost.written_bytes),
            self.per_payload_byte_and_replica(cost.prepared_bytes),
            self.per_payload_byte_and_replica(cost.metadata_bytes),
        )?;
        Ok(())
    }
}
