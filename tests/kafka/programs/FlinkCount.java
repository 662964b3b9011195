import org.apache.flink.api.common.eventtime.WatermarkStrategy;
import org.apache.flink.api.common.serialization.SimpleStringSchema;
import org.apache.flink.configuration.Configuration;
import org.apache.flink.connector.base.DeliveryGuarantee;
import org.apache.flink.connector.kafka.sink.KafkaRecordSerializationSchema;
import org.apache.flink.connector.kafka.sink.KafkaSink;
import org.apache.flink.connector.kafka.source.KafkaSource;
import org.apache.flink.connector.kafka.source.enumerator.initializer.OffsetsInitializer;
import org.apache.flink.streaming.api.environment.StreamExecutionEnvironment;

/**
 * Counts the records of a topic in a Flink mini cluster, and writes each count exactly once.
 * Arguments: BROKERS FROM TO DIRECTORY_FOR_CHECKPOINTS [CHECKPOINT_TO_RESTORE]
 */
public class FlinkCount {
    public static void main(String[] arguments) throws Exception {
        String brokers = arguments[0], from = arguments[1], to = arguments[2];
        var source = KafkaSource.<String>builder()
            .setBootstrapServers(brokers)
            .setTopics(from)
            .setGroupId("flink")
            .setStartingOffsets(OffsetsInitializer.earliest())
            .setValueOnlyDeserializer(new SimpleStringSchema())
            .build();
        var serializer = KafkaRecordSerializationSchema.<String>builder()
            .setTopic(to)
            .setValueSerializationSchema(new SimpleStringSchema())
            .build();
        var sink = KafkaSink.<String>builder()
            .setBootstrapServers(brokers)
            .setRecordSerializer(serializer)
            .setDeliveryGuarantee(DeliveryGuarantee.EXACTLY_ONCE)
            .setTransactionalIdPrefix(to)
            .build();
        var settings = new Configuration();
        settings.setString("execution.checkpointing.dir", "file://" + arguments[3]);
        if (arguments.length > 4) settings.setString("execution.state-recovery.path", arguments[4]);
        var environment = StreamExecutionEnvironment.createLocalEnvironment(1, settings);
        environment.enableCheckpointing(500);
        environment.fromSource(source, WatermarkStrategy.noWatermarks(), from)
            .map(record -> 1L).keyBy(one -> 0).reduce(Long::sum).map(count -> count.toString())
            .sinkTo(sink);
        environment.execute();
    }
}
