import java.time.Duration;
import java.util.*;
import org.apache.kafka.clients.admin.*;
import org.apache.kafka.clients.consumer.*;
import org.apache.kafka.clients.producer.*;
import org.apache.kafka.common.*;
import org.apache.kafka.common.errors.ProducerFencedException;
import org.apache.kafka.common.serialization.*;

/** Aborts, fences, describes and commits, and reads in a group that the broker assigns. Arguments: BROKERS TOPIC */
public class Transactions {
    static String brokers, topic;

    public static void main(String[] arguments) throws Exception {
        brokers = arguments[0];
        topic = arguments[1];
        var first = new TopicPartition(topic, 0);
        var admin = Admin.create(Map.of("bootstrap.servers", brokers));
        var zombie = producer();
        send(zombie, "aborted");
        zombie.abortTransaction();
        send(zombie, "fenced");
        var open = admin.describeTransactions(List.of("teller")).description("teller").get();
        same("state", open.state(), TransactionState.ONGOING);
        same("epoch of the second transaction", open.producerEpoch(), 1);
        same("partitions", open.topicPartitions().size(), 2);
        same("listed", admin.listTransactions().all().get().size(), 1);
        var known = admin.describeProducers(List.of(first)).partitionResult(first).get().activeProducers();
        same("first offset", known.get(0).currentTransactionStartOffset().getAsLong(), 2L);
        var stable = admin.listOffsets(Map.of(first, OffsetSpec.latest()), new ListOffsetsOptions(IsolationLevel.READ_COMMITTED));
        same("last stable offset", stable.partitionResult(first).get().offset(), 2L);

        var producer = producer();
        try {
            zombie.commitTransaction();
            throw new AssertionError("a fenced producer has committed");
        } catch (ProducerFencedException expected) {
            send(producer, "committed");
        }
        Consumer<String, String> one = consumer(), other = consumer();
        var values = new ArrayList<String>();
        one.subscribe(List.of(topic));
        while (one.assignment().size() < 2) poll(values, List.of(one));
        other.subscribe(new SubscriptionPattern(topic + ".*"));
        while (other.assignment().isEmpty()) poll(values, List.of(one, other));
        same("partitions of the first member", one.assignment().size(), 1);
        same("type of the group", admin.describeConsumerGroups(List.of("auditors")).all().get().get("auditors").type(), GroupType.CONSUMER);
        same("records before the commit", values, List.of());
        var own = one.assignment().iterator().next();
        producer.sendOffsetsToTransaction(Map.of(own, new OffsetAndMetadata(1)), one.groupMetadata());
        producer.commitTransaction();
        same("offset", one.committed(Set.of(own)).get(own).offset(), 1L);
        while (values.size() < 2) poll(values, List.of(one, other));
        same("records", values, List.of("committed", "committed"));
    }

    static Producer<String, String> producer() {
        var producer = new KafkaProducer<>(Map.of("bootstrap.servers", brokers, "transactional.id", "teller"),
            new StringSerializer(), new StringSerializer());
        producer.initTransactions();
        return producer;
    }

    static Consumer<String, String> consumer() {
        return new KafkaConsumer<>(Map.of("bootstrap.servers", brokers, "group.id", "auditors", "group.protocol", "consumer",
            "isolation.level", "read_committed", "auto.offset.reset", "earliest", "enable.auto.commit", false),
            new StringDeserializer(), new StringDeserializer());
    }

    static void send(Producer<String, String> producer, String value) throws Exception {
        producer.beginTransaction();
        for (int partition : List.of(0, 1)) producer.send(new ProducerRecord<>(topic, partition, null, value)).get();
    }

    static void poll(List<String> values, List<Consumer<String, String>> consumers) {
        for (var consumer : consumers) consumer.poll(Duration.ofMillis(50)).forEach(record -> values.add(record.value()));
    }

    static void same(String subject, Object actual, Object expected) {
        if (!actual.equals(expected)) throw new AssertionError(subject + ": expected " + expected + ", and got " + actual);
    }
}
