import java.io.*;
import java.time.Duration;
import java.util.*;
import org.apache.kafka.clients.consumer.*;
import org.apache.kafka.common.*;
import org.apache.kafka.common.serialization.*;

/**
 * Reads partition 0 twice: into java-resets.out with a policy for resets, and into java-reports.out without one.
 * Arguments: BROKERS TOPIC DIRECTORY
 */
public class Truncation {
    public static void main(String[] arguments) throws Exception {
        for (var policy : Map.of("resets", "latest", "reports", "none").entrySet()) {
            var output = new PrintStream(new File(arguments[2], "java-" + policy.getKey() + ".out"));
            new Thread(() -> consume(arguments[0], new TopicPartition(arguments[1], 0), policy.getValue(), output)).start();
        }
    }

    static void consume(String brokers, TopicPartition partition, String policy, PrintStream output) {
        Map<String, Object> settings = Map.of("bootstrap.servers", brokers, "auto.offset.reset", policy);
        try (var consumer = new KafkaConsumer<>(settings, new StringDeserializer(), new StringDeserializer())) {
            consumer.assign(List.of(partition));
            consumer.seek(partition, 0);
            while (true) {
                for (var record : consumer.poll(Duration.ofSeconds(1))) output.println(record.value());
            }
        } catch (LogTruncationException truncation) {
            output.println("truncated-at-" + truncation.divergentOffsets().get(partition).offset());
        }
    }
}
