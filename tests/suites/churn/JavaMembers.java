import java.io.*;
import java.time.Duration;
import java.util.*;
import java.util.concurrent.*;
import org.apache.kafka.clients.consumer.*;
import org.apache.kafka.common.TopicPartition;
import org.apache.kafka.common.serialization.ByteArrayDeserializer;

/** A program that runs Java's members of a churn, each in a thread. playing.py says what it reads and prints. */
public class JavaMembers {
    static final Duration POLL = Duration.ofMillis(100);

    public static void main(String[] args) throws IOException {
        Map<String, Member> members = new HashMap<>();
        BufferedReader input = new BufferedReader(new InputStreamReader(System.in));
        System.out.println(now());
        for (String line; (line = input.readLine()) != null; ) {
            List<String> words = List.of(line.split(" "));
            members.computeIfAbsent(words.get(0), Member::new).tell(new Command(words.get(1), words.subList(2, words.size())));
        }
        Runtime.getRuntime().halt(0);
    }

    static double now() {
        return System.nanoTime() / 1e9;
    }

    static void sleep(double seconds) {
        try {
            Thread.sleep(Math.max(0, Math.round(seconds * 1000)));
        } catch (InterruptedException interrupted) {
            throw new IllegalStateException(interrupted);
        }
    }

    record Command(String action, List<String> words) {
        double seconds() {
            return Double.parseDouble(words.get(0));
        }
    }

    /** One member. Its thread takes its commands between polls. */
    static class Member implements ConsumerRebalanceListener {
        final String name;
        final BlockingQueue<Command> commands = new LinkedBlockingQueue<>();
        volatile double slowAssignUntil, slowRevokeUntil;
        KafkaConsumer<byte[], byte[]> consumer;
        double polledAt;

        Member(String name) {
            this.name = name;
            new Thread(this::run, name).start();
        }

        void tell(Command command) {
            switch (command.action()) {
                case "slow-assign" -> slowAssignUntil = now() + command.seconds();
                case "slow-revoke" -> slowRevokeUntil = now() + command.seconds();
                default -> {
                    commands.add(command);
                    return;
                }
            }
            note(command);
        }

        void run() {
            try {
                while (true) {
                    if (consumer == null || !commands.isEmpty()) obey(commands.take());
                    if (consumer != null) poll();
                }
            } catch (Throwable error) {
                error.printStackTrace();
                note(now(), "failed", List.of(error.toString().split("\\s+")));
            }
        }

        void obey(Command command) {
            note(command);
            switch (command.action()) {
                case "start" -> start(command.words());
                case "subscribe" -> consumer.subscribe(command.words(), this);
                case "unsubscribe" -> consumer.unsubscribe();
                case "poll-late" -> {
                    note(polledAt, "stalled", List.of());
                    sleep(command.seconds());
                    note(now(), "resumed", List.of());
                }
                case "close" -> {
                    consumer.close();
                    consumer = null;
                    note(now(), "closed", List.of());
                }
                default -> throw new IllegalArgumentException(command.action());
            }
        }

        void start(List<String> words) {
            Map<String, Object> settings = new HashMap<>();
            List<String> topics = new ArrayList<>();
            for (String word : words) {
                String[] setting = word.split("=", 2);
                if (setting.length == 2) settings.put(setting[0], setting[1]);
                else topics.add(word);
            }
            consumer = new KafkaConsumer<>(settings, new ByteArrayDeserializer(), new ByteArrayDeserializer());
            consumer.subscribe(topics, this);
        }

        /** Without a subscription Java's client refuses to poll. */
        void poll() {
            if (consumer.subscription().isEmpty()) {
                sleep(POLL.toMillis() / 1000.0);
                return;
            }
            polledAt = now();
            consumer.poll(POLL);
        }

        @Override
        public void onPartitionsAssigned(Collection<TopicPartition> partitions) {
            note(now(), "assigned", partitions);
            if (!partitions.isEmpty()) sleep(slowAssignUntil - now());
        }

        @Override
        public void onPartitionsRevoked(Collection<TopicPartition> partitions) {
            if (!partitions.isEmpty()) sleep(slowRevokeUntil - now());
            note(now(), "revoked", partitions);
        }

        @Override
        public void onPartitionsLost(Collection<TopicPartition> partitions) {
            note(now(), "lost", partitions);
        }

        void note(Command command) {
            note(now(), command.action(), command.words().stream().filter(word -> !word.contains("=")).toList());
        }

        void note(double at, String kind, Collection<?> words) {
            StringJoiner line = new StringJoiner(" ").add(Double.toString(at)).add(name).add(kind);
            words.forEach(word -> line.add(word.toString()));
            System.out.println(line);
        }
    }
}
