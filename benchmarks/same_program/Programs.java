import java.io.BufferedReader;
import java.io.InputStreamReader;
import java.lang.reflect.InvocationTargetException;
import java.lang.reflect.Method;
import java.util.Arrays;
import java.util.Map;
import java.util.Objects;
import java.util.Properties;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.atomic.AtomicLong;
import org.apache.kafka.clients.admin.Admin;
import org.apache.kafka.common.serialization.Serdes;
import org.apache.kafka.common.utils.Bytes;
import org.apache.kafka.common.utils.Exit;
import org.apache.kafka.streams.KafkaStreams;
import org.apache.kafka.streams.StreamsBuilder;
import org.apache.kafka.streams.errors.StreamsUncaughtExceptionHandler.StreamThreadExceptionResponse;
import org.apache.kafka.streams.kstream.Consumed;
import org.apache.kafka.streams.kstream.Materialized;
import org.apache.kafka.streams.state.KeyValueStore;

/**
 * Runs a program for each line of its input, so that one JVM serves all turns and stays warm.
 *
 * <p>A line has the name of a program and its arguments, separated by tabs. The program's output is followed by a line
 * "#done", or by "#failed" and the reason.
 */
public class Programs {
    public static void main(String[] stateFolder) throws Exception {
        Exit.setExitProcedure((code, message) -> {
            throw new IllegalStateException("the tool exited with " + code);
        });
        BufferedReader input = new BufferedReader(new InputStreamReader(System.in));
        for (String line; (line = input.readLine()) != null; ) {
            String[] words = line.split("\t");
            String[] arguments = Arrays.copyOfRange(words, 1, words.length);
            try {
                switch (words[0]) {
                    case "Streams" -> count(arguments, stateFolder[0]);
                    case "EndToEndLatency" -> tool(words[0], "execute", arguments); // its main always exits
                    default -> tool(words[0], "main", arguments);
                }
                System.out.println("#done");
            } catch (Exception error) {
                Throwable cause = error instanceof InvocationTargetException ? error.getCause() : error;
                cause.printStackTrace();
                System.out.println("#failed " + cause.toString().replace('\n', ' '));
            }
        }
        System.exit(0);
    }

    static void tool(String name, String entry, String[] arguments) throws ReflectiveOperationException {
        Method method = Class.forName("org.apache.kafka.tools." + name).getDeclaredMethod(entry, String[].class);
        method.setAccessible(true);
        method.invoke(null, (Object) arguments);
    }

    /**
     * Counts the records of each key exactly once, and writes each new count to the topic ID-out. Prints the seconds
     * from the first record until the last one is committed.
     */
    static void count(String[] arguments, String stateFolder) throws Exception {
        String bootstrap = arguments[0], id = arguments[1], topic = arguments[2];
        long records = Long.parseLong(arguments[3]);
        AtomicLong seen = new AtomicLong(), began = new AtomicLong();
        CompletableFuture<Void> allSeen = new CompletableFuture<>();
        StreamsBuilder builder = new StreamsBuilder();
        builder.stream(topic, Consumed.with(Serdes.String(), Serdes.ByteArray()))
            .peek((key, value) -> {
                long number = seen.incrementAndGet();
                if (number == 1) began.set(System.nanoTime());
                if (number == records) allSeen.complete(null);
            })
            .groupByKey()
            .count(Materialized.<String, Long, KeyValueStore<Bytes, byte[]>>as("counts").withCachingDisabled())
            .toStream()
            .to(id + "-out");
        Properties settings = new Properties();
        settings.put("bootstrap.servers", bootstrap);
        settings.put("application.id", id);
        settings.put("processing.guarantee", "exactly_once_v2");
        settings.put("state.dir", stateFolder);
        KafkaStreams streams = new KafkaStreams(builder.build(), settings);
        streams.setUncaughtExceptionHandler(error -> {
            allSeen.completeExceptionally(error);
            return StreamThreadExceptionResponse.SHUTDOWN_CLIENT;
        });
        try (streams; Admin admin = Admin.create(Map.of("bootstrap.servers", bootstrap))) {
            streams.start();
            allSeen.get();
            while (committed(admin, id) < records) Thread.sleep(5);
            System.out.println((System.nanoTime() - began.get()) / 1e9);
        }
        streams.cleanUp();
    }

    /** Returns the sum of a group's offsets, without those of open transactions. */
    static long committed(Admin admin, String group) throws Exception {
        var offsets = admin.listConsumerGroupOffsets(group).partitionsToOffsetAndMetadata().get();
        return offsets.values().stream().filter(Objects::nonNull).mapToLong(offset -> offset.offset()).sum();
    }
}
