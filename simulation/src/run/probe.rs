//! An append that shows that a log works.

use std::time::Duration;

use quipu_sdk::{LogName, ProducerConfig, WriterEpoch};

use crate::history::{AppendConditions, Call, Outcome};
use crate::workloads::{Context, fight, record};

/// Time after which a failed call is repeated.
pub(super) const RETRY_DELAY: Duration = Duration::from_millis(50);

pub(super) async fn append_until_acknowledged(context: &Context, log: &str) {
    let name: LogName = log.parse().expect("a good name");
    let config = ProducerConfig::default().delivery_timeout(Duration::from_secs(5));
    let exclusive = context.shared.logs.iter().any(|plan| plan.name == log && plan.exclusive);
    loop {
        let epoch = if exclusive {
            let Some((epoch, _)) = fight::acquire(context, &name).await else {
                context.environment.clock.sleep(RETRY_DELAY).await;
                continue;
            };
            Some(epoch)
        } else {
            None
        };
        let config = config.clone().writer_epoch(epoch.map(WriterEpoch::new));
        let producer = context.client.producer(&name, config).expect("a good configuration");
        let values = context.shared.counters.values(1);
        let records = values.iter().map(|value| record(*value, 0)).collect();
        let call = Call::Append {
            producer: context.shared.counters.producer(),
            values,
            conditions: AppendConditions { epoch, expected_end: None },
        };
        let operation = context.invoke(log, call);
        let answer = fight::outcome(producer.append(records).await);
        // A fenced append was answered by the log as well: clients still compete for it.
        let taken = matches!(answer, Outcome::Appended { .. } | Outcome::Fenced { .. });
        context.complete(operation, answer);
        if taken {
            return;
        }
        context.environment.clock.sleep(RETRY_DELAY).await;
    }
}
