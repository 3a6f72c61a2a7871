import com.fasterxml.jackson.databind.JsonNode;
import com.fasterxml.jackson.databind.ObjectMapper;
import java.nio.ByteBuffer;
import java.time.Duration;
import java.util.ArrayList;
import java.util.HashMap;
import java.util.List;
import java.util.Map;
import java.util.Scanner;
import java.util.concurrent.Semaphore;
import java.util.concurrent.atomic.LongAdder;
import java.util.concurrent.locks.LockSupport;
import java.util.stream.IntStream;
import org.HdrHistogram.Histogram;
import org.HdrHistogram.Recorder;
import org.apache.kafka.clients.admin.Admin;
import org.apache.kafka.clients.admin.NewTopic;
import org.apache.kafka.clients.consumer.KafkaConsumer;
import org.apache.kafka.clients.producer.KafkaProducer;
import org.apache.kafka.clients.producer.ProducerRecord;
import org.apache.kafka.common.TopicPartition;
import org.apache.kafka.common.errors.WakeupException;
import org.apache.kafka.common.serialization.ByteArrayDeserializer;
import org.apache.kafka.common.serialization.ByteArraySerializer;
import org.apache.kafka.common.utils.AppInfoParser;

/**
 * Loads three Kafka brokers through Kafka's own clients. Its argument is a broker's address, and tests/speed/peer.py
 * describes the commands that it reads. An instance is a topic with its clients.
 */
public final class KafkaLoad {
    private static final int BROKERS = 3;
    private static final long SECOND = 1_000_000_000L;

    private final String topic;
    private final int inFlight;
    private final int size;
    private final int rate;
    private final List<KafkaProducer<byte[], byte[]>> producers = new ArrayList<>();
    private final Recorder latencies = new Recorder(3);
    private final LongAdder sent = new LongAdder();
    private final Semaphore received = new Semaphore(0);
    private KafkaConsumer<byte[], byte[]> consumer;

    private KafkaLoad(Admin admin, String address, JsonNode command) throws Exception {
        topic = command.get("topic").asText();
        inFlight = command.get("inFlight").asInt();
        size = command.get("size").asInt();
        rate = command.get("rate").asInt();
        int partitions = command.get("partitions").asInt();
        NewTopic wanted = new NewTopic(topic, partitions, (short) BROKERS).configs(settings(command.get("log")));
        admin.createTopics(List.of(wanted)).all().get();
        Map<String, Object> settings = new HashMap<>(settings(command.get("producer")));
        settings.put("bootstrap.servers", address);
        for (int i = 0; i < command.get("clients").asInt(); i++) {
            producers.add(new KafkaProducer<>(settings, new ByteArraySerializer(), new ByteArraySerializer()));
        }
        producers.forEach(producer -> producer.partitionsFor(topic));
        // A new partition refuses messages for a moment, and a full window takes long to recover from that.
        for (int partition = 0; partition < partitions; partition++) {
            producers.get(0).send(new ProducerRecord<>(topic, partition, null, new byte[size])).get();
        }
        if (rate > 0) {
            consumer = new KafkaConsumer<>(Map.<String, Object>of("bootstrap.servers", address),
                new ByteArrayDeserializer(), new ByteArrayDeserializer());
            consumer.assign(IntStream.range(0, partitions).mapToObj(i -> new TopicPartition(topic, i)).toList());
            consumer.assignment().forEach(partition -> consumer.seek(partition, 1));
            new Thread(this::consume).start();
        }
    }

    private static Map<String, String> settings(JsonNode object) {
        Map<String, String> settings = new HashMap<>();
        object.properties().forEach(entry -> settings.put(entry.getKey(), entry.getValue().asText()));
        return settings;
    }

    private static void fail(Throwable error) {
        error.printStackTrace();
        Runtime.getRuntime().halt(1);
    }

    private void consume() {
        try {
            while (true) {
                for (var record : consumer.poll(Duration.ofSeconds(1))) {
                    latencies.recordValue(System.nanoTime() - ByteBuffer.wrap(record.value()).getLong());
                    received.release();
                }
            }
        } catch (WakeupException closed) {
            consumer.close();
        }
    }

    /** Runs one producer until all its messages are acknowledged. */
    private void send(int index, long begin, long seconds, long messages) {
        Semaphore window = new Semaphore(inFlight);
        ByteBuffer body = ByteBuffer.allocate(size);
        for (long number = index; number < messages; number += producers.size()) {
            window.acquireUninterruptibly();
            long due = rate > 0 ? begin + number * SECOND / rate : System.nanoTime();
            if (due - begin >= seconds * SECOND) {
                window.release();
                break;
            }
            while (rate > 0 && System.nanoTime() < due) {
                LockSupport.parkNanos(due - System.nanoTime());
            }
            producers.get(index).send(new ProducerRecord<>(topic, body.putLong(0, due).array()), (stored, error) -> {
                if (error != null) {
                    fail(error);
                } else if (rate == 0) {
                    latencies.recordValue(System.nanoTime() - due);
                }
                window.release();
            });
            sent.increment();
        }
        window.acquireUninterruptibly(inFlight);
    }

    private Map<String, ?> run(long seconds, long messages) throws InterruptedException {
        long begin = System.nanoTime();
        List<Thread> senders = IntStream.range(0, producers.size())
            .mapToObj(index -> new Thread(() -> send(index, begin, seconds, messages))).toList();
        senders.forEach(Thread::start);
        for (Thread sender : senders) {
            sender.join();
        }
        double passed = (System.nanoTime() - begin) / (double) SECOND;
        int count = (int) sent.sumThenReset();
        if (rate > 0) {
            received.acquire(count);
        }
        Histogram all = latencies.getIntervalHistogram();
        return Map.of("messages", count, "seconds", passed, "latencyMs", Map.of(
            "p50", all.getValueAtPercentile(50) / 1e6, "p99", all.getValueAtPercentile(99) / 1e6,
            "p99.9", all.getValueAtPercentile(99.9) / 1e6, "max", all.getMaxValue() / 1e6));
    }

    private void close(Admin admin) throws Exception {
        if (consumer != null) {
            consumer.wakeup();
        }
        producers.forEach(KafkaProducer::close);
        admin.deleteTopics(List.of(topic)).all().get();
    }

    public static void main(String[] args) throws Exception {
        Thread.setDefaultUncaughtExceptionHandler((thread, error) -> fail(error));
        ObjectMapper json = new ObjectMapper();
        Map<String, Object> settings = Map.of("bootstrap.servers", args[0], "default.api.timeout.ms", 180_000);
        try (Admin admin = Admin.create(settings); Scanner input = new Scanner(System.in)) {
            while (admin.describeCluster().nodes().get().size() < BROKERS) {
                Thread.sleep(100);
            }
            KafkaLoad load = null;
            while (input.hasNextLine()) {
                JsonNode command = json.readTree(input.nextLine());
                Map<String, ?> answer = Map.of("version", AppInfoParser.getVersion());
                switch (command.get("do").asText()) {
                    case "open" -> load = new KafkaLoad(admin, args[0], command);
                    case "run" -> answer = load.run(command.get("seconds").asLong(), command.get("messages").asLong());
                    case "close" -> load.close(admin);
                    default -> throw new IllegalArgumentException("unknown command " + command);
                }
                System.out.println(json.writeValueAsString(answer));
            }
        }
    }
}
