import java.time.Duration;
import java.util.List;
import java.util.Map;
import org.apache.kafka.clients.consumer.ConsumerRecord;
import org.apache.kafka.clients.consumer.ConsumerRecords;
import org.apache.kafka.clients.consumer.KafkaConsumer;
import org.apache.kafka.clients.producer.KafkaProducer;
import org.apache.kafka.clients.producer.ProducerRecord;
import org.apache.kafka.common.serialization.StringDeserializer;
import org.apache.kafka.common.serialization.StringSerializer;

/** Writes exactly one invoice for each order. Usage: Billing.java INSTANCE [ORDER_TO_CRASH_AT] */
public class Billing {
    static final String NODES = "127.0.0.1:9092,127.0.0.1:9093,127.0.0.1:9094";

    public static void main(String[] arguments) {
        System.setProperty("org.slf4j.simpleLogger.defaultLogLevel", "warn");
        String instance = arguments[0];
        String orderToCrashAt = arguments.length > 1 ? arguments[1] : null;

        // Any exception ends the program. That is always safe, because the next start cleans up.
        try (var producer = newProducer(instance); var consumer = newConsumer(instance)) {
            // ANCHOR: loop
            // Fences the previous process with this transactional id, and aborts its open transaction.
            producer.initTransactions();
            consumer.subscribe(List.of("orders"));

            while (true) {
                ConsumerRecords<String, String> orders = consumer.poll(Duration.ofSeconds(1));
                if (orders.isEmpty()) {
                    continue;
                }
                producer.beginTransaction();
                for (ConsumerRecord<String, String> order : orders) {
                    producer.send(new ProducerRecord<>("invoices", order.key(), "invoice for " + order.value()));
                    if (order.value().equals(orderToCrashAt)) {
                        crash(producer);
                    }
                }
                // The position in the input is a part of the transaction, like the output.
                producer.sendOffsetsToTransaction(orders.nextOffsets(), consumer.groupMetadata());
                producer.commitTransaction();
                System.out.println("committed " + orders.count() + " invoices");
            }
            // ANCHOR_END: loop
        }
    }

    // ANCHOR: settings
    static KafkaProducer<String, String> newProducer(String instance) {
        Map<String, Object> settings = Map.of(
            "bootstrap.servers", NODES,
            "transactional.id", instance);
        return new KafkaProducer<>(settings, new StringSerializer(), new StringSerializer());
    }

    static KafkaConsumer<String, String> newConsumer(String instance) {
        Map<String, Object> settings = Map.of(
            "bootstrap.servers", NODES,
            "group.id", "billing",
            // A restarted instance gets its partitions back at once, without waiting for its old session to expire.
            "group.instance.id", instance,
            // Only the transaction commits offsets.
            "enable.auto.commit", false,
            "isolation.level", "read_committed",
            "auto.offset.reset", "earliest",
            "max.poll.records", 100);
        return new KafkaConsumer<>(settings, new StringDeserializer(), new StringDeserializer());
    }
    // ANCHOR_END: settings

    /** Ends the process like kill -9, at the worst moment: invoices are stored, but their transaction is open. */
    static void crash(KafkaProducer<String, String> producer) {
        producer.flush();
        System.out.println("crashing in the middle of a transaction");
        Runtime.getRuntime().halt(1);
    }
}
