// Works on the jobs in a topic with a share consumer, until each of them was accepted or rejected.
//
//   Shares BROKERS GROUP TOPIC COUNT MODE
//
// The jobs are numbers. The first delivery of each tenth one is released, 7 is rejected, and the lock of 3 is renewed once.

import java.time.Duration;
import java.util.*;
import org.apache.kafka.clients.consumer.*;
import org.apache.kafka.common.serialization.StringDeserializer;

public class Shares {
    public static void main(String[] arguments) {
        int count = Integer.parseInt(arguments[3]);
        Map<String, Object> settings = Map.of(
            "bootstrap.servers", arguments[0],
            "group.id", arguments[1],
            "share.acquire.mode", arguments[4],
            "share.acknowledgement.mode", "explicit",
            "max.poll.records", 25,
            "fetch.max.wait.ms", 50);
        Set<Integer> finished = new HashSet<>();
        int released = 0, renewed = 0;
        try (var consumer = new KafkaShareConsumer<>(settings, new StringDeserializer(), new StringDeserializer())) {
            consumer.subscribe(List.of(arguments[2]));
            while (finished.size() < count) {
                for (var record : consumer.poll(Duration.ofSeconds(1))) {
                    int job = Integer.parseInt(record.value());
                    if (finished.contains(job)) throw new AssertionError("job " + job + " is delivered after its end");
                    if (job % 10 == 0 && record.deliveryCount().orElseThrow() == 1) {
                        consumer.acknowledge(record, AcknowledgeType.RELEASE);
                        released++;
                    } else if (job == 3 && renewed == 0) {
                        consumer.acknowledge(record, AcknowledgeType.RENEW);
                        renewed++;
                    } else {
                        consumer.acknowledge(record, job == 7 ? AcknowledgeType.REJECT : AcknowledgeType.ACCEPT);
                        finished.add(job);
                    }
                }
                for (var outcome : consumer.commitSync().values()) {
                    if (outcome.isPresent()) throw outcome.get();
                }
            }
        }
        System.out.printf("%d finished, %d released, %d renewed%n", finished.size(), released, renewed);
    }
}
