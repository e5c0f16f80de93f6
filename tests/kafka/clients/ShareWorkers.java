import java.nio.file.*;
import java.time.Duration;
import java.util.*;
import org.apache.kafka.clients.consumer.*;

/**
 * Runs share consumers until a file exists, and closes them. Each prints "took VALUE DELIVERIES" for what it gets.
 *
 * Arguments: server, group, topics, that file, and for each consumer ACKNOWLEDGEMENT_MODE,ACQUIRE_MODE. In explicit mode
 * a value says what to do: "bad" is rejected, "later" is released once, and "slow" is renewed for one and a half leases.
 */
public class ShareWorkers {
    public static void main(String[] args) {
        for (String modes : Arrays.copyOfRange(args, 4, args.length)) {
            String[] mode = modes.split(",");
            new Thread(() -> work(Map.of(
                "bootstrap.servers", args[0], "group.id", args[1],
                "share.acknowledgement.mode", mode[0], "share.acquire.mode", mode[1],
                "key.deserializer", "org.apache.kafka.common.serialization.StringDeserializer",
                "value.deserializer", "org.apache.kafka.common.serialization.StringDeserializer"),
                args[2], Path.of(args[3]), mode[0].equals("explicit"))).start();
        }
    }

    static void work(Map<String, Object> settings, String topic, Path stop, boolean isExplicit) {
        Map<String, Long> begun = new HashMap<>();
        try (KafkaShareConsumer<String, String> consumer = new KafkaShareConsumer<>(settings)) {
            consumer.setAcknowledgementCommitCallback((offsets, error) -> {
                if (error != null) System.out.println("refused " + error);
            });
            consumer.subscribe(List.of(topic.split(",")));
            while (!Files.exists(stop)) {
                for (ConsumerRecord<String, String> record : consumer.poll(Duration.ofMillis(200))) {
                    String delivery = record.value() + " " + record.deliveryCount().get();
                    if (begun.putIfAbsent(delivery, System.nanoTime()) == null) System.out.println("took " + delivery);
                    long heldMs = (System.nanoTime() - begun.get(delivery)) / 1_000_000;
                    if (isExplicit) consumer.acknowledge(record, type(record, heldMs, consumer.acquisitionLockTimeoutMs()));
                }
                if (isExplicit) consumer.commitSync();
            }
        } catch (Throwable error) {
            error.printStackTrace();
            Runtime.getRuntime().halt(1);
        }
    }

    static AcknowledgeType type(ConsumerRecord<String, String> record, long heldMs, Optional<Integer> leaseMs)
            throws InterruptedException {
        if (record.value().startsWith("bad")) return AcknowledgeType.REJECT;
        if (record.value().startsWith("later") && record.deliveryCount().get() == 1) return AcknowledgeType.RELEASE;
        if (!record.value().startsWith("slow") || heldMs > leaseMs.get() * 3 / 2) return AcknowledgeType.ACCEPT;
        Thread.sleep(200);
        return AcknowledgeType.RENEW;
    }
}
