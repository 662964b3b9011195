import org.apache.kafka.clients.producer.KafkaProducer;
import org.apache.kafka.clients.producer.ProducerRecord;
import org.apache.kafka.clients.producer.RecordMetadata;
import org.apache.kafka.common.serialization.StringSerializer;

/** Appends one order for each argument of the form CUSTOMER:ITEM. */
void main(String[] orders) throws Exception {
    // By default, the client logs all of its settings.
    System.setProperty("org.slf4j.simpleLogger.defaultLogLevel", "warn");

    var settings = new Properties();
    settings.put("bootstrap.servers", "127.0.0.1:9092,127.0.0.1:9093,127.0.0.1:9094");
    settings.put("key.serializer", StringSerializer.class);
    settings.put("value.serializer", StringSerializer.class);

    try (var producer = new KafkaProducer<String, String>(settings)) {
        for (String order : orders) {
            String[] parts = order.split(":", 2);
            String customer = parts[0];
            String item = parts[1];
            // Records with the same key go to the same partition, and so stay in order.
            var record = new ProducerRecord<>("orders", customer, item);

            // `send` only queues the record. `get` returns once the record is durable.
            RecordMetadata stored = producer.send(record).get();
            System.out.printf("stored %s in partition %d at offset %d%n",
                    order, stored.partition(), stored.offset());
        }
    }
}
