import java.util.*;
import java.util.concurrent.*;
import org.apache.kafka.clients.admin.*;
import org.apache.kafka.clients.producer.*;
import org.apache.kafka.common.serialization.ByteArraySerializer;

/** Transactions with 1 KiB for each partition, on two clusters in turns. Arguments: SECONDS QUIPU_BROKERS APACHE_BROKERS */
public class TransactionRate {
    record Run(double perSecond, double p99) {}

    public static void main(String[] arguments) throws Exception {
        int seconds = Integer.parseInt(arguments[0]);
        var clusters = List.of(arguments[1], arguments[2]);
        for (String brokers : clusters) {
            try (var admin = Admin.create(Map.of("bootstrap.servers", brokers))) {
                admin.createTopics(List.of(new NewTopic("rate", 10, (short) 3))).all().get();
            }
        }
        // The brokers' JVMs need a long warm-up.
        run(clusters.get(0), 16, 10, 2 * seconds);
        run(clusters.get(1), 16, 10, 20 * seconds);
        System.out.println("producers partitions   Quipu/s  p99 ms   Kafka/s  p99 ms   ratio");
        for (int producers : List.of(1, 16)) {
            for (int partitions : List.of(1, 10)) {
                List<List<Run>> runs = List.of(new ArrayList<>(), new ArrayList<>());
                for (int turn : List.of(0, 1, 1, 0, 0, 1)) runs.get(turn).add(run(clusters.get(turn), producers, partitions, seconds));
                runs.forEach(three -> three.sort(Comparator.comparing(Run::perSecond)));
                Run quipu = runs.get(0).get(1), kafka = runs.get(1).get(1);
                System.out.printf("%9d %10d %9.0f %7.1f %9.0f %7.1f %7.2f%n", producers, partitions,
                    quipu.perSecond, quipu.p99, kafka.perSecond, kafka.p99, quipu.perSecond / kafka.perSecond);
            }
        }
    }

    static Run run(String brokers, int producers, int partitions, int seconds) throws Exception {
        var ready = new Phaser(producers);
        var tasks = new ArrayList<Callable<List<Long>>>();
        for (int number = 0; number < producers; number++) {
            Map<String, Object> settings = Map.of("bootstrap.servers", brokers, "transactional.id", "rate-" + number);
            tasks.add(() -> {
                try (var producer = new KafkaProducer<>(settings, new ByteArraySerializer(), new ByteArraySerializer())) {
                    producer.initTransactions();
                    transact(producer, partitions);
                    ready.arriveAndAwaitAdvance();
                    var times = new ArrayList<Long>();
                    for (long end = System.nanoTime() + seconds * 1_000_000_000L; System.nanoTime() < end;) times.add(transact(producer, partitions));
                    return times;
                } finally {
                    ready.forceTermination();
                }
            });
        }
        var pool = Executors.newCachedThreadPool();
        var results = pool.invokeAll(tasks);
        pool.shutdown();
        var times = new ArrayList<Long>();
        for (var result : results) times.addAll(result.get());
        Collections.sort(times);
        return new Run(times.size() / (double) seconds, times.get(times.size() * 99 / 100) / 1e6);
    }

    static long transact(Producer<byte[], byte[]> producer, int partitions) {
        long began = System.nanoTime();
        producer.beginTransaction();
        for (int partition = 0; partition < partitions; partition++) producer.send(new ProducerRecord<>("rate", partition, null, new byte[1024]));
        producer.commitTransaction();
        return System.nanoTime() - began;
    }
}
