import java.io.*;
import java.nio.charset.StandardCharsets;
import java.time.Duration;
import java.util.*;
import java.util.concurrent.*;
import org.apache.kafka.clients.consumer.*;
import org.apache.kafka.clients.producer.*;
import org.apache.kafka.common.KafkaException;
import org.apache.kafka.common.TopicPartition;
import org.apache.kafka.common.errors.*;
import org.apache.kafka.common.errors.TimeoutException;
import org.apache.kafka.common.serialization.*;
import tools.jackson.core.JacksonException;
import tools.jackson.databind.JsonNode;
import tools.jackson.databind.ObjectMapper;

/** Kafka's own client as a program of the chaos suite. penstock.chaos.programs describes its input and its output. */
public final class KafkaProgram {
    static final ObjectMapper JSON = new ObjectMapper();
    static final OutputStream OUT = new FileOutputStream(FileDescriptor.out);
    static final Duration POLL = Duration.ofMillis(250), CALL = Duration.ofSeconds(5);
    static final double PATIENCE_S = 40;
    static final Map<String, String> ASSIGNORS = Map.of( // librdkafka's names, which the plan has
        "range", RangeAssignor.class.getName(), "cooperative-sticky", CooperativeStickyAssignor.class.getName());
    static final Deque<Double> stalls = new ConcurrentLinkedDeque<>();
    static final BlockingQueue<JsonNode> records = new LinkedBlockingQueue<>();
    static JsonNode plan;
    static volatile boolean leaving;
    static volatile double pace;

    public static void main(String[] arguments) throws Exception {
        plan = JSON.readTree(arguments[arguments.length - 1]);
        pace = plan.path("pace_s").asDouble(0);
        Thread orders = new Thread(KafkaProgram::obey);
        orders.setDaemon(true);
        orders.start();
        try {
            if (plan.path("job").asString("").equals("send")) send(); else new Member().run();
        } catch (Exception error) {
            say(told(error, "fatal", true));
        }
        Runtime.getRuntime().halt(0);
    }

    static void obey() {
        try (var lines = new BufferedReader(new InputStreamReader(System.in, StandardCharsets.UTF_8))) {
            for (String line; (line = lines.readLine()) != null; ) {
                JsonNode order = JSON.readTree(line);
                switch (order.get("order").asString()) {
                    case "leave" -> leaving = true;
                    case "hurry" -> pace = 0;
                    case "send" -> records.add(order);
                    default -> stalls.add(order.get("seconds").asDouble());
                }
            }
        } catch (IOException | JacksonException ended) {
            // As at the end of the lines.
        }
        Runtime.getRuntime().halt(1); // the runner has ended
    }

    /** Takes as long as an application would to handle records. */
    static void handle() throws InterruptedException {
        Thread.sleep((long) (pace * 1000));
        for (Double stall; (stall = stalls.poll()) != null; ) Thread.sleep((long) (stall * 1000));
    }

    static double now() {
        return System.nanoTime() / 1e9 - plan.get("clock_zero").asDouble();
    }

    static void say(Map<String, Object> line) {
        try {
            byte[] text = (JSON.writeValueAsString(line) + "\n").getBytes(StandardCharsets.UTF_8);
            synchronized (OUT) {
                OUT.write(text);
            }
        } catch (IOException ended) {
            Runtime.getRuntime().halt(1);
        }
    }

    static Map<String, Object> line(Object... fields) {
        Map<String, Object> line = new LinkedHashMap<>();
        for (int at = 0; at < fields.length; at += 2) line.put((String) fields[at], fields[at + 1]);
        return line;
    }

    static Map<String, Object> told(Exception error, Object... more) {
        Map<String, Object> line = line(more);
        line.put("error", error.getClass().getSimpleName());
        line.put("message", error.getMessage() + (error.getCause() == null ? "" : ": " + error.getCause().getMessage()));
        return line;
    }

    static Map<String, Object> settings(Object... own) {
        Map<String, Object> settings = line(own);
        settings.put("bootstrap.servers", plan.get("bootstrap").asString());
        settings.put("client.id", "chaos-" + ProcessHandle.current().pid());
        return settings;
    }

    static KafkaProducer<byte[], byte[]> producer(Object... own) {
        return new KafkaProducer<>(settings(own), new ByteArraySerializer(), new ByteArraySerializer());
    }

    static long number(byte[] value) {
        int end = 0;
        while (value != null && end < value.length && value[end] != ' ') end++;
        return end == 0 ? -1 : Long.parseLong(new String(value, 0, end, StandardCharsets.US_ASCII));
    }

    /** Sends what it is told to. */
    static void send() throws InterruptedException {
        try (var producer = producer("linger.ms", 5, "delivery.timeout.ms", 60_000, "request.timeout.ms", 10_000)) {
            say(line("ready", true));
            while (!leaving || !records.isEmpty()) {
                JsonNode order = records.poll(50, TimeUnit.MILLISECONDS);
                if (order == null) continue;
                long value = order.get("value").asLong();
                byte[] text = Long.toString(value).getBytes(StandardCharsets.US_ASCII);
                var record = new ProducerRecord<byte[], byte[]>(order.get("topic").asString(), order.get("partition").asInt(), null, text);
                producer.send(record, (written, error) ->
                    say(error == null ? line("sent", value, "offset", written.offset()) : told(error, "sent", value)));
            }
        }
    }

    /** A member of a group. It commits by calls, or copies its records in transactions. */
    static final class Member implements ConsumerRebalanceListener {
        final String group = plan.get("group").asString();
        final Map<TopicPartition, Long> positions = new HashMap<>(), committed = new HashMap<>();
        final boolean moves = plan.get("commits").asString().equals("transactions");
        KafkaConsumer<byte[], byte[]> consumer;
        double began = now();
        boolean unasked;
        int commits;

        void run() throws InterruptedException {
            Map<String, Object> joined = line("f", "group_joined", "began", now(), "group", group, "topics", plan.get("topics"),
                "instance", plan.get("instance_id"), "commits", plan.get("commits"));
            if (moves) joined.put("moves_to", plan.get("moves_to"));
            say(joined);
            List<String> topics = new ArrayList<>();
            plan.get("topics").forEach(one -> topics.add(one.asString()));
            consumer = new KafkaConsumer<>(consuming(), new ByteArrayDeserializer(), new ByteArrayDeserializer());
            consumer.subscribe(topics, this);
            try {
                if (moves) move(); else work();
            } finally {
                began = now();
                consumer.close(CloseOptions.timeout(CALL));
            }
            say(line("f", "group_left", "began", now(), "group", group));
        }

        Map<String, Object> consuming() {
            Map<String, Object> settings = settings("group.id", group, "auto.offset.reset", "earliest",
                "enable.auto.commit", false, "isolation.level", "read_committed", "max.poll.records", plan.get("most_records").asInt());
            plan.path("kafka").properties().forEach(one -> settings.put(one.getKey(), ASSIGNORS.getOrDefault(one.getValue().asString(), one.getValue().asString())));
            if (!settings.containsKey("group.protocol")) {
                settings.put("session.timeout.ms", plan.get("session_timeout_ms").asInt());
                settings.put("heartbeat.interval.ms", 500);
            }
            if (!plan.get("instance_id").isNull()) settings.put("group.instance.id", plan.get("instance_id").asString());
            return settings;
        }

        void work() throws InterruptedException {
            while (!leaving) {
                if (!poll().isEmpty()) handle();
                commit(inHand(positions.keySet())); // also what an earlier commit has left
            }
        }

        ConsumerRecords<byte[], byte[]> poll() {
            began = now();
            ConsumerRecords<byte[], byte[]> records = consumer.poll(POLL);
            List<Object> reads = new ArrayList<>();
            for (TopicPartition partition : records.partitions()) {
                List<Object> rows = new ArrayList<>();
                for (var record : records.records(partition))
                    rows.add(List.of(record.offset(), number(record.value()), record.leaderEpoch().orElse(-1)));
                var given = records.records(partition);
                long first = given.get(0).offset(), after = given.get(given.size() - 1).offset() + 1;
                reads.add(line("topic", partition.topic(), "partition", partition.partition(),
                    "from", positions.getOrDefault(partition, first), "to", after, "records", rows));
                positions.put(partition, after);
            }
            if (!reads.isEmpty() || unasked)
                say(line("f", "poll", "began", began, "group", group, "isolation", "read_committed", "reads", reads));
            unasked = !reads.isEmpty();
            return records;
        }

        // Commits

        Map<TopicPartition, OffsetAndMetadata> inHand(Collection<TopicPartition> partitions) {
            Map<TopicPartition, OffsetAndMetadata> offsets = new HashMap<>();
            for (TopicPartition partition : partitions) {
                Long position = positions.get(partition);
                if (position != null && !position.equals(committed.get(partition)))
                    offsets.put(partition, new OffsetAndMetadata(position));
            }
            return offsets;
        }

        int beginCommit(Map<TopicPartition, OffsetAndMetadata> offsets) {
            List<Object> rows = new ArrayList<>();
            offsets.forEach((one, offset) -> rows.add(List.of(one.topic(), one.partition(), offset.offset())));
            say(line("commit", ++commits, "fields", line("at", now(), "group", group, "offsets", rows)));
            return commits;
        }

        void endCommit(int number, Map<TopicPartition, OffsetAndMetadata> offsets) {
            say(line("commit", number, "end", "ok"));
            offsets.forEach((partition, offset) -> committed.put(partition, offset.offset()));
        }

        void commit(Map<TopicPartition, OffsetAndMetadata> offsets) {
            if (offsets.isEmpty()) return;
            int number = beginCommit(offsets);
            try {
                consumer.commitSync(offsets, CALL);
                endCommit(number, offsets);
            } catch (CommitFailedException | RebalanceInProgressException | TimeoutException error) {
                say(told(error, "commit", number, "end", "info")); // as the documentation says: poll again
            }
        }

        // Transactions

        void move() throws InterruptedException {
            var producer = producer("transactional.id", plan.get("transactional_id").asString(), "linger.ms", 0);
            repeat(producer::initTransactions);
            while (!leaving) {
                Map<TopicPartition, Long> starts = new HashMap<>();
                var records = poll();
                if (records.isEmpty()) continue;
                records.partitions().forEach(one -> starts.put(one, records.records(one).get(0).offset()));
                var offsets = inHand(positions.keySet());
                int number = beginCommit(offsets);
                try {
                    producer.beginTransaction();
                    for (var record : records) producer.send(new ProducerRecord<>(plan.get("moves_to").asString(), record.value()));
                    handle();
                    repeat(() -> producer.sendOffsetsToTransaction(offsets, consumer.groupMetadata()));
                    repeat(producer::commitTransaction);
                    endCommit(number, offsets);
                } catch (ProducerFencedException | InvalidProducerEpochException | TimeoutException error) {
                    say(told(error, "commit", number, "end", "info"));
                    throw error;
                } catch (KafkaException error) { // as the documentation says: abort, and read the records again
                    repeat(producer::abortTransaction);
                    say(told(error, "commit", number, "end", "fail"));
                    goBack(starts);
                }
            }
            producer.close(CALL);
        }

        void goBack(Map<TopicPartition, Long> starts) {
            for (TopicPartition partition : consumer.assignment()) {
                Long start = starts.get(partition);
                if (start == null || start.equals(positions.get(partition))) continue;
                consumer.seek(partition, start);
                positions.put(partition, start);
                say(line("f", "assign", "began", now(), "topic", partition.topic(), "partition", partition.partition(), "position", start));
            }
        }

        /** Calls, and again after a timeout, as the documentation says. */
        void repeat(Runnable call) {
            for (double since = now(); ; ) {
                try {
                    call.run();
                    return;
                } catch (TimeoutException error) {
                    if (now() - since > PATIENCE_S) throw error;
                }
            }
        }

        // Rebalances

        @Override public void onPartitionsAssigned(Collection<TopicPartition> partitions) {
            long time = (long) (now() * 1000) + 1;
            List<Object> rows = new ArrayList<>();
            partitions.forEach(one -> rows.add(Arrays.asList(one.topic(), one.partition(), time, null)));
            say(line("f", "group_assigned", "began", now(), "group", group, "member", "chaos-" + ProcessHandle.current().pid(),
                "generation", time, "partitions", rows));
        }

        @Override public void onPartitionsRevoked(Collection<TopicPartition> partitions) {
            if (!moves) commit(inHand(partitions));
            gone("group_released", partitions);
        }

        @Override public void onPartitionsLost(Collection<TopicPartition> partitions) {
            gone("group_lost", partitions);
        }

        void gone(String how, Collection<TopicPartition> partitions) {
            List<Object> rows = new ArrayList<>();
            for (TopicPartition partition : partitions) {
                positions.remove(partition);
                committed.remove(partition);
                rows.add(List.of(partition.topic(), partition.partition()));
            }
            say(line("f", how, "began", began, "group", group, "partitions", rows));
        }
    }
}
