import java.time.Duration;
import java.util.*;
import java.util.concurrent.*;
import org.apache.kafka.clients.consumer.*;
import org.apache.kafka.clients.producer.*;
import org.apache.kafka.common.KafkaException;
import org.apache.kafka.common.serialization.*;

/** Works without end with the Java client, as steady_program.py describes. */
public class SteadyProgram {
    static final int PARTITIONS = 3, PAUSE_MS = 200;
    static final Map<String, Object> COMMON = new HashMap<>();
    static String topic;

    interface Work { void run() throws Exception; }

    public static void main(String[] args) {
        COMMON.put("bootstrap.servers", args[0]);
        topic = args[1];
        for (String setting : List.of(args).subList(4, args.length)) COMMON.put(setting.split("=")[0], setting.split("=")[1]);
        forever("write", SteadyProgram::write);
        forever("read", () -> read(args[2]));
        forever("transaction", () -> transact(args[3]));
    }

    static void forever(String name, Work work) {
        new Thread(() -> {
            while (true) {
                try { work.run(); } catch (Exception error) { System.out.println("error " + name + " " + error); }
            }
        }).start();
    }

    static Map<String, Object> settings(Map<String, Object> more) {
        Map<String, Object> all = new HashMap<>(COMMON);
        all.putAll(more);
        return all;
    }

    static KafkaProducer<String, String> producer(Map<String, Object> more) {
        return new KafkaProducer<>(settings(more), new StringSerializer(), new StringSerializer());
    }

    static void send(KafkaProducer<String, String> producer) throws Exception {
        List<Future<RecordMetadata>> sent = new ArrayList<>();
        for (int partition = 0; partition < PARTITIONS; partition++)
            sent.add(producer.send(new ProducerRecord<>(topic, partition, null, "x")));
        for (Future<RecordMetadata> one : sent) one.get();
    }

    static void write() throws Exception {
        try (var producer = producer(Map.of())) {
            while (true) {
                send(producer);
                System.out.println("write");
                Thread.sleep(PAUSE_MS);
            }
        }
    }

    static void read(String group) {
        var settings = settings(Map.of("group.id", group, "enable.auto.commit", false, "auto.offset.reset", "earliest"));
        try (var consumer = new KafkaConsumer<>(settings, new StringDeserializer(), new StringDeserializer())) {
            consumer.subscribe(List.of(topic));
            while (true) {
                Set<Integer> seen = new HashSet<>();
                while (seen.size() < PARTITIONS) consumer.poll(Duration.ofSeconds(1)).forEach(one -> seen.add(one.partition()));
                try {
                    consumer.commitSync();
                    System.out.println("read");
                } catch (KafkaException error) {
                    System.out.println("error commit " + error);
                }
            }
        }
    }

    static void transact(String id) throws Exception {
        try (var producer = producer(Map.of("transactional.id", id))) {
            producer.initTransactions();
            while (true) {
                producer.beginTransaction();
                send(producer);
                producer.commitTransaction();
                System.out.println("transaction");
                Thread.sleep(PAUSE_MS);
            }
        }
    }
}
