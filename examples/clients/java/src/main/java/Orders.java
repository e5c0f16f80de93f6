import static io.grpc.Status.Code.*;
import static java.util.concurrent.TimeUnit.SECONDS;

import com.google.protobuf.Duration;
import dev.penstock.v1.*;
import io.grpc.*;
import io.grpc.stub.MetadataUtils;
import java.io.File;
import java.io.IOException;
import java.util.*;
import java.util.concurrent.CompletableFuture;

/** Publishes an order, then reads what the group "billing" has not read yet. */
public class Orders {
    /** A call may end with these codes while a node or a proxy restarts. */
    static final Set<Status.Code> PASSING = Set.of(
        UNAVAILABLE, UNKNOWN, INTERNAL, CANCELLED, UNIMPLEMENTED, DEADLINE_EXCEEDED, RESOURCE_EXHAUSTED, FAILED_PRECONDITION);
    static final int KEEPALIVE_S = 10;

    public static void main(String[] arguments) throws Exception {
        ManagedChannel calls = connect(), streams = connect(); // in a proxy, answers could wait behind unread records

        // With the same request id, the order is written once, however often it is sent.
        var order = PublishRequest.newBuilder().setTopic("orders").setRequestId(UUID.randomUUID().toString())
            .addRecords(PublishRecord.newBuilder().setKeyText("ada").setValueText("12 pears")).build();
        repeat(() -> ProducerServiceGrpc.newBlockingStub(calls).withDeadlineAfter(30, SECONDS).publish(order));

        // Unacknowledged records are delivered again, so remember the next offset of each
        // partition.
        var nextOffsets = new HashMap<Integer, Long>();
        repeat(() -> {
            try (var context = Context.current().withCancellation()) { // its end ends the stream
                context.run(() -> read(context, streams, calls, nextOffsets));
            }
        });
        calls.shutdown();
        streams.shutdown();
    }

    static void read(Context.CancellableContext context, Channel streams, Channel calls, Map<Integer, Long> nextOffsets) {
        var request = SubscribeRequest.newBuilder().addTopics("orders").setGroup("billing").setText(true).setUntilEnd(true)
            .setKeepaliveInterval(Duration.newBuilder().setSeconds(KEEPALIVE_S)).build();
        for (var responses = ConsumerServiceGrpc.newBlockingStub(streams).subscribe(request); hasNext(responses, context); ) {
            var response = responses.next();
            for (var record : response.getRecordsList()) {
                if (record.getOffset() >= nextOffsets.getOrDefault(record.getPartition(), 0L)) {
                    System.out.println(record.getKeyText() + " " + record.getValueText());
                    nextOffsets.put(record.getPartition(), record.getOffset() + 1);
                }
            }
            if (response.getRecordsCount() > 0) { // an empty response only keeps the stream alive
                ConsumerServiceGrpc.newBlockingStub(calls).withDeadlineAfter(30, SECONDS)
                    .acknowledge(AcknowledgeRequest.newBuilder().setPosition(response.getPosition()).build());
            }
        }
    }

    /** Waits for a response. Cancels the stream if it is silent for three keepalive intervals, as a frozen node's is. */
    static boolean hasNext(Iterator<SubscribeResponse> responses, Context.CancellableContext context) {
        var waiting = new CompletableFuture<Boolean>().orTimeout(3 * KEEPALIVE_S, SECONDS);
        waiting.exceptionally(context::cancel);
        try {
            return responses.hasNext();
        } finally {
            waiting.complete(true);
        }
    }

    /** Tries until it succeeds, or fails for a reason that will not pass. */
    static void repeat(Runnable work) throws InterruptedException {
        while (true) {
            try {
                work.run();
                return;
            } catch (StatusRuntimeException error) {
                if (!PASSING.contains(error.getStatus().getCode())) throw error;
                System.err.println("trying again: " + error.getMessage());
                SECONDS.sleep(1);
            }
        }
    }

    static ManagedChannel connect() throws IOException {
        var tls = TlsChannelCredentials.newBuilder()
            .trustManager(new File(System.getenv("PENSTOCK_TLS_CA")))
            .keyManager(new File(System.getenv("PENSTOCK_TLS_CERTIFICATE")), new File(System.getenv("PENSTOCK_TLS_KEY")))
            .build();
        var login = new Metadata();
        login.put(Metadata.Key.of("authorization", Metadata.ASCII_STRING_MARSHALLER), "Bearer " + System.getenv("PENSTOCK_TOKEN"));
        return Grpc.newChannelBuilder(System.getenv("PENSTOCK_BOOTSTRAP"), tls)
            .intercept(MetadataUtils.newAttachHeadersInterceptor(login)).build();
    }
}
