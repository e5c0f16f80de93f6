// The programs with Java's client. __init__.py beside this file has the commands and events.

import java.io.BufferedReader;
import java.io.InputStreamReader;
import java.time.Duration;
import java.util.*;
import java.util.concurrent.CountDownLatch;
import java.util.concurrent.TimeUnit;
import org.apache.kafka.clients.consumer.*;
import org.apache.kafka.clients.producer.*;
import org.apache.kafka.common.Configurable;
import org.apache.kafka.common.TopicPartition;
import org.apache.kafka.common.protocol.Errors;
import org.apache.kafka.common.serialization.*;

public class WithJava {
    static final int PARTITIONS = 3;
    static final Duration PAUSE = Duration.ofMillis(500);
    static final Map<String, Job> JOBS = new java.util.concurrent.ConcurrentHashMap<>();
    static String bootstrap;

    public static void main(String[] arguments) throws Exception {
        bootstrap = arguments[0];
        var commands = new BufferedReader(new InputStreamReader(System.in));
        for (String line; (line = commands.readLine()) != null; ) {
            var words = line.split(" ");
            if (words[0].equals("stop")) {
                JOBS.get(words[1]).stop.countDown();
                continue;
            }
            var job = new Job(words[1]);
            for (int at = 3; at < words.length; at++) job.settings.put(words[at].split("=")[0], words[at].split("=")[1]);
            JOBS.put(job.who, job);
            new Thread(() -> job.supervise(words[2])).start();
        }
        Runtime.getRuntime().halt(0);
    }

    public static class OwnAssignor extends RangeAssignor implements Configurable {
        Job job;

        @Override public void configure(Map<String, ?> settings) { job = JOBS.get(settings.get("client.id")); }

        @Override public String name() { return "own"; }

        @Override public GroupAssignment assign(org.apache.kafka.common.Cluster cluster, GroupSubscription members) {
            job.say("assignor");
            return super.assign(cluster, members);
        }
    }

    static class Job {
        final String who;
        final Map<String, String> settings = new HashMap<>();
        final CountDownLatch stop = new CountDownLatch(1);
        int next;

        Job(String who) { this.who = who; }

        void supervise(String role) {
            do {
                try {
                    switch (role) {
                        case "produce" -> produce();
                        case "consume" -> consume();
                        case "transact" -> transact();
                        case "copy" -> copy();
                        case "search" -> search();
                        case "read" -> read();
                    }
                    break;
                } catch (RuntimeException error) {
                    error("run", error);
                }
            } while (!isStoppedWithin(PAUSE.toMillis()));
            say("stopped");
        }

        void produce() {
            try (var producer = producer(Map.of())) {
                while (!isStoppedWithin(PAUSE.toMillis())) {
                    int number = next++;
                    var value = value(number, true);
                    say("sending", "value", value);
                    producer.send(new ProducerRecord<>(get("topic"), number % PARTITIONS, null, value), (sent, error) -> {
                        if (error == null) say("acked", "value", value);
                        else error("send", error);
                    });
                }
            }
        }

        void consume() {
            var way = get("commit");
            var more = new HashMap<String, Object>(Map.of("enable.auto.commit", way.equals("auto")));
            if (get("assignor").equals("own")) {
                more.put("partition.assignment.strategy", List.of(OwnAssignor.class, RangeAssignor.class));
            }
            var handled = new HashMap<TopicPartition, OffsetAndMetadata>();
            try (var consumer = member(more)) {
                while (!isStoppedWithin(0)) {
                    var records = consumer.poll(PAUSE);
                    if (records.isEmpty()) continue;
                    for (var record : records) {
                        record(record);
                        var partition = new TopicPartition(record.topic(), record.partition());
                        var after = Map.of(partition, new OffsetAndMetadata(record.offset() + 1));
                        handled.putAll(after);
                        if (way.equals("record")) commit(() -> consumer.commitSync(after));
                    }
                    switch (way) {
                        case "sync" -> commit(consumer::commitSync);
                        case "map" -> commit(() -> consumer.commitSync(handled));
                        case "async" -> consumer.commitAsync((offsets, error) -> {
                            if (error != null) error("commit", error);
                        });
                    }
                }
            }
        }

        void commit(Runnable call) {
            try {
                call.run();
            } catch (RuntimeException error) {
                error("commit", error);
            }
        }

        void transact() {
            try (var producer = producer(Map.of("transactional.id", get("id")))) {
                producer.initTransactions();
                while (!isStoppedWithin(0)) {
                    boolean commits = next % 3 != 2;
                    var name = value(next++, commits);
                    say("sending", "value", name);
                    producer.beginTransaction();
                    for (int partition = 0; partition < PARTITIONS; partition++) {
                        producer.send(new ProducerRecord<>(get("topic"), partition, null, name + "/" + partition));
                    }
                    producer.flush();
                    say("open");
                    isStoppedWithin(Long.parseLong(get("pause")));
                    if (commits) {
                        producer.commitTransaction();
                        say("acked", "value", name);
                    } else {
                        producer.abortTransaction();
                    }
                }
            }
        }

        void copy() {
            try (var producer = producer(Map.of("transactional.id", get("id")));
                 var consumer = member(Map.of("enable.auto.commit", false, "isolation.level", "read_committed"))) {
                producer.initTransactions();
                while (!isStoppedWithin(0)) {
                    var records = consumer.poll(PAUSE);
                    if (records.isEmpty()) continue;
                    for (boolean commits : next++ % 2 == 1 ? List.of(false, true) : List.of(true)) {
                        producer.beginTransaction();
                        for (var record : records) {
                            var value = value(record.value(), commits);
                            producer.send(new ProducerRecord<>(get("to"), record.partition(), null, value));
                        }
                        producer.sendOffsetsToTransaction(records.nextOffsets(), consumer.groupMetadata());
                        if (commits) producer.commitTransaction();
                        else producer.abortTransaction();
                    }
                    records.forEach(this::record);
                }
            }
        }

        void search() {
            var partition = new TopicPartition(get("topic"), 0);
            try (var consumer = consumer(Map.of())) {
                while (!isStoppedWithin(PAUSE.toMillis())) {
                    for (var text : get("times").split(",")) {
                        long time = Long.parseLong(text);
                        var found = consumer.offsetsForTimes(Map.of(partition, time)).get(partition);
                        say("found", "time", time, "offset", found == null ? -1 : found.offset());
                    }
                }
            }
        }

        void read() {
            var partition = new TopicPartition(get("topic"), 0);
            try (var consumer = consumer(Map.of("isolation.level", get("isolation")))) {
                consumer.assign(List.of(partition));
                long end = consumer.endOffsets(List.of(partition)).get(partition);
                while (consumer.position(partition) < end) {
                    if (isStoppedWithin(0)) return;
                    consumer.poll(PAUSE).forEach(this::record);
                }
                say("end");
            }
        }

        KafkaProducer<String, String> producer(Map<String, Object> more) {
            return new KafkaProducer<>(with(more), new StringSerializer(), new StringSerializer());
        }

        KafkaConsumer<String, String> consumer(Map<String, Object> more) {
            var all = with(more);
            all.put("auto.offset.reset", "earliest");
            return new KafkaConsumer<>(all, new StringDeserializer(), new StringDeserializer());
        }

        KafkaConsumer<String, String> member(Map<String, Object> more) {
            var all = with(more);
            all.putAll(Map.of("group.id", get("group"), "group.protocol", get("protocol")));
            var consumer = consumer(all);
            consumer.subscribe(List.of(get("topic")), new ConsumerRebalanceListener() {
                @Override public void onPartitionsAssigned(Collection<TopicPartition> partitions) {}

                @Override public void onPartitionsRevoked(Collection<TopicPartition> partitions) {}

                @Override public void onPartitionsLost(Collection<TopicPartition> partitions) { say("lost"); }
            });
            return consumer;
        }

        Map<String, Object> with(Map<String, Object> more) {
            var all = new HashMap<>(more);
            all.putAll(Map.of("bootstrap.servers", bootstrap, "client.id", who));
            return all;
        }

        String get(String name) { return settings.get(name); }

        String value(Object text, boolean commits) { return who + (commits ? "/" : "/aborted-") + text; }

        boolean isStoppedWithin(long millis) {
            try {
                return stop.await(millis, TimeUnit.MILLISECONDS);
            } catch (InterruptedException interrupted) {
                return true;
            }
        }

        void record(ConsumerRecord<String, String> record) {
            say("record", "partition", record.partition(), "key", record.key(), "value", record.value());
        }

        void error(String call, Throwable error) {
            var cause = error;
            while (cause.getCause() != null) cause = cause.getCause();
            int code = Math.max(0, Errors.forException(cause).code());
            say("error", "call", call, "error", cause.getClass().getSimpleName(), "code", code, "text", error + " " + cause);
        }

        void say(String kind, Object... fields) {
            var line = new StringBuilder("{\"who\":" + json(who) + ",\"kind\":" + json(kind));
            for (int at = 0; at < fields.length; at += 2) line.append("," + json(fields[at]) + ":" + json(fields[at + 1]));
            System.out.println(line + "}");
        }
    }

    static String json(Object value) {
        if (!(value instanceof String text)) return String.valueOf(value);
        var quoted = new StringBuilder("\"");
        for (char one : text.toCharArray()) {
            boolean isPlain = one >= ' ' && one <= '~' && one != '"' && one != '\\';
            quoted.append(isPlain ? String.valueOf(one) : String.format("\\u%04x", (int) one));
        }
        return quoted + "\"";
    }
}
