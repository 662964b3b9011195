import java.io.IOException;
import java.io.PrintStream;
import java.nio.file.Files;
import java.nio.file.Path;
import java.time.Duration;
import java.util.*;
import java.util.function.Consumer;
import java.util.stream.Collectors;
import org.apache.kafka.clients.consumer.*;
import org.apache.kafka.clients.producer.*;
import org.apache.kafka.common.KafkaException;
import org.apache.kafka.common.TopicPartition;
import org.apache.kafka.common.errors.TimeoutException;
import org.apache.kafka.common.serialization.*;

/**
 * One worker with the Java client, which speaks version 2 of the transaction protocol. worker.py is its twin.
 *
 * <p>workers.py starts it, with arguments of the form NAME=VALUE. history.py defines the events, and topics.py the topics.
 */
public class Worker {
    static final String INPUT = "in";
    static final String OUTPUT = "out";
    static final String KEYED = "keyed";
    static final int KEYED_PARTITIONS = 2;
    static final String ABSENT = "-";
    static final long TRANSACTION_INTERVAL_MS = 50;
    /** A copier spends most of its time between its offsets and its commit, so that most faults strike there. */
    static final long MS_BEFORE_COMMIT = 100;

    final Map<String, String> settings;
    final String name;
    final Path folder;
    final int partitions;
    final Random chance;
    final PrintStream history;
    long nextNumber;

    Worker(Map<String, String> settings) throws IOException {
        this.settings = settings;
        name = settings.get("worker");
        folder = Path.of(settings.get("folder"));
        partitions = number("partitions");
        chance = new Random(settings.get("seed").hashCode());
        history = new PrintStream(Files.newOutputStream(folder.resolve(settings.get("process") + ".history")));
    }

    public static void main(String[] arguments) throws IOException {
        // The client's own threads would otherwise keep a broken worker alive.
        Thread.setDefaultUncaughtExceptionHandler((thread, error) -> {
            error.printStackTrace();
            Runtime.getRuntime().halt(1);
        });
        var settings = new HashMap<String, String>();
        for (String argument : arguments) {
            String[] nameAndValue = argument.split("=", 2);
            settings.put(nameAndValue[0], nameAndValue[1]);
        }
        var worker = new Worker(settings);
        switch (settings.get("role")) {
            case "produce" -> worker.produce();
            case "transact" -> worker.transact();
            case "copy" -> worker.copy();
            case "read" -> worker.read();
            default -> throw new IllegalArgumentException("unknown role " + settings.get("role"));
        }
    }

    /** Sends records to the input with an idempotent producer. */
    void produce() {
        var sender = new Sender(null);
        long intervalNanos = 1_000_000_000L / number("rate");
        long dueAt = System.nanoTime();
        while (maySend()) {
            sender.send(INPUT, chance.nextInt(partitions), null, uniqueName());
            dueAt += intervalNanos;
            sleep(Math.max(0, (dueAt - System.nanoTime()) / 1_000_000));
        }
        sender.producer.flush();
        finish();
    }

    /** Sends transactions to the input and to the compacted topic, and aborts a fifth of them. */
    void transact() {
        var sender = new Sender(name);
        while (maySend()) {
            sender.runTransaction(this::sendSomeRecords, chance.nextDouble() < 0.8);
            sleep(TRANSACTION_INTERVAL_MS);
        }
        finish();
    }

    void sendSomeRecords(Sender sender) {
        for (int left = 1 + chance.nextInt(4); left > 0; left--) {
            sender.send(INPUT, chance.nextInt(partitions), null, uniqueName());
        }
        for (int left = chance.nextInt(4); left > 0; left--) {
            // Keys with low numbers are more frequent.
            String key = "k" + chance.nextInt(1 + chance.nextInt(200));
            sender.send(KEYED, chance.nextInt(KEYED_PARTITIONS), key, uniqueName());
        }
    }

    /** Copies the input to the output exactly once. It uses the producers of a pool in turn, as Spring does. */
    void copy() {
        var pool = new ArrayList<Sender>();
        for (int number = 0; number < number("pool"); number++) {
            pool.add(new Sender(name + "-" + number));
        }
        while (true) {
            // An abort does not rewind a consumer (KAFKA-17582). A new one begins at the committed offsets.
            try (var consumer = newMember()) {
                boolean isUsable = true;
                while (isUsable) {
                    isUsable = copyNextRecords(consumer, pool);
                }
            } catch (KafkaException error) {
                recordError(error);
                sleep(500);
            }
        }
    }

    /** Returns false if this consumer cannot continue. */
    boolean copyNextRecords(KafkaConsumer<String, String> consumer, List<Sender> pool) {
        var records = poll(consumer);
        if (records.isEmpty()) {
            return true;
        }
        Consumer<Sender> sendCopies = sender -> {
            for (var record : records) {
                sender.send(OUTPUT, record.partition(), null, uniqueName() + "<" + valueOf(record));
            }
            retry(() -> sender.producer.sendOffsetsToTransaction(records.nextOffsets(), consumer.groupMetadata()));
            sleep(MS_BEFORE_COMMIT);
        };
        Collections.rotate(pool, 1);
        return pool.get(0).runTransaction(sendCopies, chance.nextDouble() < 0.995);
    }

    KafkaConsumer<String, String> newMember() {
        String protocol = settings.get("group");
        var group = new HashMap<String, Object>();
        group.put("group.id", "copiers");
        group.put("auto.offset.reset", "earliest");
        group.put("max.poll.interval.ms", 20_000);
        group.put("max.poll.records", 1_000);
        if (protocol.equals("consumer")) {
            group.put("group.protocol", "consumer");
        } else {
            var assignor = protocol.equals("cooperative") ? CooperativeStickyAssignor.class : RangeAssignor.class;
            group.put("partition.assignment.strategy", assignor.getName());
            group.put("session.timeout.ms", 6_000);
            group.put("heartbeat.interval.ms", 1_000);
        }
        if (protocol.equals("static")) {
            group.put("group.instance.id", name);
        }
        var consumer = newConsumer(group);
        record("rebalance");
        consumer.subscribe(List.of(INPUT), new ConsumerRebalanceListener() {
            public void onPartitionsRevoked(Collection<TopicPartition> revoked) {
                record("rebalance");
            }

            public void onPartitionsAssigned(Collection<TopicPartition> assigned) {
                record("rebalance");
            }
        });
        return consumer;
    }

    /** Reads all partitions from their start. */
    void read() {
        var all = new ArrayList<TopicPartition>();
        for (var topic : Map.of(INPUT, partitions, OUTPUT, partitions, KEYED, KEYED_PARTITIONS).entrySet()) {
            for (int index = 0; index < topic.getValue(); index++) {
                all.add(new TopicPartition(topic.getKey(), index));
            }
        }
        var consumer = newConsumer(Map.of("auto.offset.reset", "none"));
        consumer.assign(all);
        for (var partition : all) {
            consumer.seek(partition, 0);
        }
        while (true) {
            try {
                poll(consumer);
                sleep(50);
            } catch (KafkaException error) {
                recordError(error);
                sleep(1_000);
            }
        }
    }

    /** A producer that records its sends and their outcomes. It is replaced if a transaction cannot be aborted. */
    class Sender {
        /** The transactional id, or null for a producer that is only idempotent. */
        final String transactionalId;
        KafkaProducer<String, String> producer;
        String producerName;
        String transaction = ABSENT;

        Sender(String transactionalId) {
            this.transactionalId = transactionalId;
            openProducer();
        }

        void openProducer() {
            var config = clientSettings();
            if (transactionalId != null) {
                config.put("transactional.id", transactionalId);
                config.put("transaction.timeout.ms", 15_000);
                config.put("max.block.ms", 10_000);
            }
            do {
                producerName = uniqueName();
                producer = new KafkaProducer<>(config, new StringSerializer(), new StringSerializer());
            } while (transactionalId != null && !initializes());
        }

        boolean initializes() {
            try {
                retry(producer::initTransactions);
                return true;
            } catch (KafkaException error) {
                recordError(error);
                producer.close(Duration.ZERO);
                sleep(500);
                return false;
            }
        }

        void send(String topic, int index, String key, String value) {
            String padding = "x".repeat(chance.nextInt(number("padding") + 1));
            record("send", value, topic + "/" + index, key == null ? ABSENT : key, transaction, producerName);
            producer.send(new ProducerRecord<>(topic, index, key, value + " " + padding), (metadata, error) -> {
                if (error == null) {
                    record("acknowledged", value, metadata.hasOffset() ? metadata.offset() : ABSENT);
                } else {
                    record("error", error.getClass().getSimpleName());
                }
            });
        }

        /** Calls `fill` with this sender inside a transaction. Returns true if that is known to be committed. */
        boolean runTransaction(Consumer<Sender> fill, boolean commits) {
            transaction = uniqueName();
            try {
                producer.beginTransaction();
                fill.accept(this);
                if (commits) {
                    record("committing", transaction);
                    retry(producer::commitTransaction);
                    record("committed", transaction);
                    return true;
                }
                // Most aborts find their records in the log, and the others overtake them.
                if (chance.nextDouble() < 0.8) {
                    producer.flush();
                }
            } catch (KafkaException | IllegalStateException error) {
                recordError(error);
            }
            abort();
            return false;
        }

        void abort() {
            try {
                retry(producer::abortTransaction);
                record("aborted", transaction);
            } catch (KafkaException | IllegalStateException error) {
                recordError(error);
                producer.close(Duration.ZERO);
                openProducer();
            }
        }
    }

    /** Returns short timeouts, which let a client leave a silent node while the fault still lasts. */
    Map<String, Object> clientSettings() {
        var config = new HashMap<String, Object>();
        config.put("bootstrap.servers", settings.get("brokers"));
        config.put("request.timeout.ms", 6_000);
        config.put("socket.connection.setup.timeout.ms", 3_000);
        config.put("socket.connection.setup.timeout.max.ms", 3_000);
        config.put("enable.metrics.push", false);
        config.put("metric.reporters", "");
        return config;
    }

    KafkaConsumer<String, String> newConsumer(Map<String, Object> further) {
        var config = clientSettings();
        config.put("enable.auto.commit", false);
        config.put("isolation.level", "read_committed");
        config.putAll(further);
        return new KafkaConsumer<>(config, new StringDeserializer(), new StringDeserializer());
    }

    ConsumerRecords<String, String> poll(KafkaConsumer<String, String> consumer) {
        var records = consumer.poll(Duration.ofMillis(300));
        for (var record : records) {
            record("received", valueOf(record), record.topic() + "/" + record.partition(), record.offset());
        }
        return records;
    }

    /** Returns the value without its padding. */
    static String valueOf(ConsumerRecord<String, String> record) {
        return record.value().split(" ")[0];
    }

    void retry(Runnable call) {
        while (true) {
            try {
                call.run();
                return;
            } catch (TimeoutException error) {
                recordError(error);
                sleep(100);
            }
        }
    }

    /** Appends an event to the history. On Linux, `nanoTime` reads the same clock as Python's `monotonic`. */
    synchronized void record(String event, Object... fields) {
        String words = Arrays.stream(fields).map(String::valueOf).collect(Collectors.joining(" "));
        history.print(System.nanoTime() / 1e9 + " " + event + " " + words + "\n");
    }

    void recordError(Throwable error) {
        Throwable cause = error;
        while (cause.getCause() != null) {
            cause = cause.getCause();
        }
        record("error", cause.toString().replaceAll("\\s+", " "));
    }

    String uniqueName() {
        return settings.get("process") + "." + nextNumber++;
    }

    int number(String setting) {
        return Integer.parseInt(settings.get(setting));
    }

    boolean maySend() {
        return !Files.exists(folder.resolve("stop-sending"));
    }

    void finish() {
        record("finished");
        sleep(Long.MAX_VALUE);
    }

    static void sleep(long milliseconds) {
        try {
            Thread.sleep(milliseconds);
        } catch (InterruptedException error) {
            throw new AssertionError("nothing interrupts a worker", error);
        }
    }
}
