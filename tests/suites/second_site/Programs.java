import java.io.*;
import java.time.Duration;
import java.util.*;
import java.util.concurrent.*;
import org.apache.kafka.clients.consumer.*;
import org.apache.kafka.clients.producer.*;
import org.apache.kafka.common.*;
import org.apache.kafka.common.serialization.*;

/** The program of events.py with Kafka's Java client. */
public class Programs {
    static final int PARTITIONS = 2, PAUSE_MS = 200, TIMEOUT_MS = 10_000;
    static final Duration POLL = Duration.ofMillis(PAUSE_MS);
    static final List<String> ORDERS = List.of("orders");
    static volatile boolean sends = true, runs = true;
    static String name;
    static PrintStream file;

    interface Role {
        void run() throws Exception;
    }

    public static void main(String[] args) throws Exception {
        name = args[0];
        file = new PrintStream(new FileOutputStream(args[1], true));
        Map<String, Role> roles = Map.of(
            "send", Programs::send, "ship", Programs::ship, "bill", Programs::bill, "mail", Programs::mail);
        roles.forEach((title, role) -> new Thread(() -> keep(title, role)).start());
        System.in.read();
        sends = false;
        System.in.read();
        runs = false;
        System.in.read();
    }

    static void keep(String title, Role role) {
        while (true) {
            try {
                Thread.sleep(PAUSE_MS);
                role.run();
                tell("ended " + title);
                return;
            } catch (Exception error) {
                tell("failed " + title + " " + error);
                error.printStackTrace();
            }
        }
    }

    static void send() throws Exception {
        try (Producer<String, String> producer = new KafkaProducer<>(settings(Map.of()))) {
            for (int turn = 0; sends; turn++) {
                String order = "java-" + System.nanoTime();
                producer.send(new ProducerRecord<>("orders", turn % PARTITIONS, null, order),
                    (sent, error) -> tell(error == null ? acked(sent, order) : "failed record " + error));
                Thread.sleep(PAUSE_MS);
            }
        }
    }

    static void ship() throws Exception {
        Producer<String, String> producer = new KafkaProducer<>(settings(
            Map.of("transactional.id", "ship-java", "transaction.timeout.ms", TIMEOUT_MS, "max.block.ms", TIMEOUT_MS)));
        try (Consumer<String, String> consumer = member("ship-java", false)) {
            producer.initTransactions();
            for (; runs; Thread.sleep(2 * PAUSE_MS)) {
                ConsumerRecords<String, String> orders = consumer.poll(POLL);
                if (orders.isEmpty()) continue;
                List<Map.Entry<String, Future<RecordMetadata>>> parcels = new ArrayList<>();
                producer.beginTransaction();
                for (ConsumerRecord<String, String> order : orders) {
                    String value = "java:" + order.value();
                    parcels.add(Map.entry(value, producer.send(new ProducerRecord<>("parcels", order.partition(), null, value))));
                }
                producer.sendOffsetsToTransaction(orders.nextOffsets(), consumer.groupMetadata());
                producer.commitTransaction();
                for (var parcel : parcels) tell(acked(parcel.getValue().get(), parcel.getKey()));
            }
        } finally {
            producer.close(Duration.ZERO);
        }
    }

    static void bill() throws Exception {
        try (Consumer<String, String> consumer = member("bill-java", true)) {
            for (; runs; Thread.sleep(PAUSE_MS)) {
                for (ConsumerRecord<String, String> order : consumer.poll(POLL)) tell("bill " + order.value());
            }
        }
    }

    static void mail() throws Exception {
        try (ShareConsumer<String, String> consumer = new KafkaShareConsumer<>(settings(Map.of("group.id", "mail-java")))) {
            consumer.subscribe(ORDERS);
            for (; runs; Thread.sleep(PAUSE_MS)) {
                for (ConsumerRecord<String, String> job : consumer.poll(POLL)) tell("mail " + job.value());
            }
        }
    }

    static Consumer<String, String> member(String group, boolean commitsItself) {
        Consumer<String, String> consumer = new KafkaConsumer<>(settings(Map.of(
            "group.id", group, "auto.offset.reset", "earliest", "isolation.level", "read_committed",
            "enable.auto.commit", commitsItself, "auto.commit.interval.ms", 200,
            "session.timeout.ms", TIMEOUT_MS, "heartbeat.interval.ms", 1_000)));
        consumer.subscribe(ORDERS);
        return consumer;
    }

    /** With these, a client soon gives up a site that is silent. */
    static Map<String, Object> settings(Map<String, Object> own) {
        Map<String, Object> all = new HashMap<>(Map.of(
            "bootstrap.servers", name, "request.timeout.ms", TIMEOUT_MS / 2,
            "metadata.recovery.rebootstrap.trigger.ms", 3 * TIMEOUT_MS,
            "key.serializer", StringSerializer.class, "value.serializer", StringSerializer.class,
            "key.deserializer", StringDeserializer.class, "value.deserializer", StringDeserializer.class));
        all.putAll(own);
        return all;
    }

    static String acked(RecordMetadata sent, String value) {
        return "acked " + sent.topic() + " " + sent.partition() + " " + sent.offset() + " " + value;
    }

    static synchronized void tell(String words) {
        file.print(System.nanoTime() + " " + words.replace('\n', ' ') + "\n");
    }
}
