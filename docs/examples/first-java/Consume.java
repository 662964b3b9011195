import org.apache.kafka.clients.consumer.KafkaConsumer;
import org.apache.kafka.common.errors.WakeupException;
import org.apache.kafka.common.serialization.StringDeserializer;

/** Prints orders as a member of the consumer group "billing", until Ctrl-C. */
void main() {
    System.setProperty("org.slf4j.simpleLogger.defaultLogLevel", "warn");

    var settings = new Properties();
    settings.put("bootstrap.servers", "127.0.0.1:9092,127.0.0.1:9093,127.0.0.1:9094");
    settings.put("key.deserializer", StringDeserializer.class);
    settings.put("value.deserializer", StringDeserializer.class);
    settings.put("group.id", "billing");
    // A group without committed offsets begins with the oldest record.
    settings.put("auto.offset.reset", "earliest");
    var consumer = new KafkaConsumer<String, String>(settings);

    // On Ctrl-C, this interrupts `poll`, and keeps Java running until the consumer is closed.
    var closed = new Semaphore(0);
    Runtime.getRuntime().addShutdownHook(new Thread(() -> {
        consumer.wakeup();
        closed.acquireUninterruptibly();
    }));

    try (consumer) {
        consumer.subscribe(List.of("orders"));
        while (true) {
            for (var record : consumer.poll(Duration.ofSeconds(1))) {
                System.out.printf("billing %s for %s%n", record.key(), record.value());
            }
        }
    } catch (WakeupException _) {
        // Closing the consumer has committed its offsets, and left the group.
    } finally {
        closed.release();
    }
}
