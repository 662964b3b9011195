import java.io.*;
import java.time.Duration;
import java.util.*;
import org.apache.kafka.clients.consumer.*;
import org.apache.kafka.common.*;
import org.apache.kafka.common.serialization.*;

/** Reads a topic in each of three racks, into the files java-1.out to java-3.out. Arguments: BROKERS TOPIC DIRECTORY */
public class Racks {
    public static void main(String[] arguments) throws Exception {
        for (int zone = 1; zone <= 3; zone++) {
            var rack = "zone-" + zone;
            var output = new PrintStream(new File(arguments[2], "java-" + zone + ".out"));
            new Thread(() -> consume(arguments[0], arguments[1], rack, output)).start();
        }
    }

    static void consume(String brokers, String topic, String rack, PrintStream output) {
        // Without a policy for resets, a wrong OFFSET_OUT_OF_RANGE ends the consumer.
        Map<String, Object> settings = Map.of("bootstrap.servers", brokers, "client.rack", rack, "auto.offset.reset", "none");
        var consumer = new KafkaConsumer<>(settings, new StringDeserializer(), new StringDeserializer());
        var partitions = consumer.partitionsFor(topic).stream().map(info -> new TopicPartition(topic, info.partition())).toList();
        consumer.assign(partitions);
        for (var partition : partitions) consumer.seek(partition, 0);
        while (true) {
            for (var record : consumer.poll(Duration.ofSeconds(1))) output.println(record.value());
        }
    }
}
