package compat;

import java.io.BufferedReader;
import java.io.InputStreamReader;
import java.nio.charset.StandardCharsets;
import java.text.SimpleDateFormat;
import java.util.ArrayList;
import java.util.Arrays;
import java.util.Date;
import java.util.List;
import java.util.Map;
import java.util.concurrent.ConcurrentHashMap;
import org.apache.rocketmq.client.ClientConfig;
import org.apache.rocketmq.client.consumer.AllocateMessageQueueStrategy;
import org.apache.rocketmq.client.consumer.DefaultLitePullConsumer;
import org.apache.rocketmq.client.consumer.DefaultMQPushConsumer;
import org.apache.rocketmq.client.consumer.listener.ConsumeConcurrentlyStatus;
import org.apache.rocketmq.client.consumer.listener.MessageListenerConcurrently;
import org.apache.rocketmq.common.consumer.ConsumeFromWhere;
import org.apache.rocketmq.common.message.MessageExt;
import org.apache.rocketmq.common.message.MessageQueue;

/** Members NAMESRV: consumers that obey the lines of standard input. tests/e2e/members.py describes them. */
public final class Members {
    private static final int COMMIT_INTERVAL_MS = 200;

    private Members() {
    }

    private interface Member {
        void pause(boolean isPaused);

        void stop() throws InterruptedException;
    }

    /** The words of the command "start". As a strategy, it gives its member just the queues that it names. */
    private static final class Wish implements AllocateMessageQueueStrategy {
        final String namesrv;
        final String group;
        final String start;
        final List<String> queueIds;

        Wish(String namesrv, String[] words) {
            this.namesrv = namesrv;
            group = words[1];
            start = words[3];
            queueIds = Arrays.asList(words).subList(4, words.length);
        }

        @Override
        public List<MessageQueue> allocate(String group, String client, List<MessageQueue> all, List<String> clients) {
            List<MessageQueue> own = new ArrayList<>(all);
            own.removeIf(queue -> !queueIds.contains(String.valueOf(queue.getQueueId())));
            return own;
        }

        @Override
        public String getName() {
            return "named";
        }

        ConsumeFromWhere where() {
            boolean isEnd = start.equals("FIRST") || start.equals("LAST");
            return ConsumeFromWhere.valueOf(isEnd ? "CONSUME_FROM_" + start + "_OFFSET" : "CONSUME_FROM_TIMESTAMP");
        }

        String timestamp() {
            long timeMs = where() == ConsumeFromWhere.CONSUME_FROM_TIMESTAMP ? Long.parseLong(start) : 0;
            return new SimpleDateFormat("yyyyMMddHHmmss").format(new Date(timeMs));
        }

        void configure(ClientConfig client) {
            client.setNamesrvAddr(namesrv);
            client.setInstanceName(group + System.nanoTime());
            client.setPersistConsumerOffsetInterval(COMMIT_INTERVAL_MS);
            client.setPollNameServerInterval(2_000);
        }

        void show(List<MessageExt> batch) {
            for (MessageExt message : batch) {
                System.out.println("got " + group + " " + new String(message.getBody(), StandardCharsets.UTF_8));
            }
        }
    }

    public static void main(String[] arguments) throws Exception {
        WarmUp.run(arguments[0], null);
        Map<String, Member> members = new ConcurrentHashMap<>();
        BufferedReader input = new BufferedReader(new InputStreamReader(System.in, StandardCharsets.UTF_8));
        for (String line = input.readLine(); line != null; line = input.readLine()) {
            String[] words = line.split(" ");
            new Thread(() -> obey(arguments[0], words, members)).start();
        }
        System.exit(0);
    }

    private static void obey(String namesrv, String[] words, Map<String, Member> members) {
        try {
            if (words[0].equals("start")) {
                Wish wish = new Wish(namesrv, words);
                members.put(wish.group, words[2].equals("push") ? push(wish) : lite(wish, words[2].equals("assign")));
            } else if (words[0].equals("stop")) {
                members.remove(words[1]).stop();
            } else {
                members.get(words[1]).pause(words[0].equals("pause"));
            }
            System.out.println("done " + words[1] + " " + words[0]);
        } catch (Exception error) {
            error.printStackTrace();
            System.exit(1);
        }
    }

    private static Member push(Wish wish) throws Exception {
        DefaultMQPushConsumer consumer = new DefaultMQPushConsumer(wish.group, null, wish);
        wish.configure(consumer);
        consumer.setConsumeFromWhere(wish.where());
        consumer.setConsumeTimestamp(wish.timestamp());
        consumer.setConsumeThreadMin(1);
        consumer.setConsumeThreadMax(1);
        consumer.subscribe(wish.group, "*");
        consumer.registerMessageListener((MessageListenerConcurrently) (batch, context) -> {
            wish.show(batch);
            return ConsumeConcurrentlyStatus.CONSUME_SUCCESS;
        });
        consumer.start();
        return new Member() {
            @Override
            public void pause(boolean isPaused) {
                if (isPaused) {
                    consumer.suspend();
                } else {
                    consumer.resume();
                }
            }

            @Override
            public void stop() {
                consumer.shutdown();
            }
        };
    }

    private static Member lite(Wish wish, boolean assigns) throws Exception {
        DefaultLitePullConsumer consumer = new DefaultLitePullConsumer(wish.group);
        wish.configure(consumer);
        consumer.setConsumeFromWhere(wish.where());
        consumer.setConsumeTimestamp(wish.timestamp());
        consumer.setAllocateMessageQueueStrategy(wish);
        consumer.setAutoCommit(false);
        if (!assigns) {
            consumer.subscribe(wish.group, "*");
        }
        consumer.start();
        List<MessageQueue> queues = wish.allocate("", "", new ArrayList<>(consumer.fetchMessageQueues(wish.group)), null);
        if (assigns) {
            consumer.assign(queues);
        }
        Thread application = new Thread(() -> {
            while (consumer.isRunning()) {
                poll(consumer, wish);
            }
        });
        application.start();
        return new Member() {
            @Override
            public void pause(boolean isPaused) {
                if (isPaused) {
                    consumer.pause(queues);
                } else {
                    consumer.resume(queues);
                }
            }

            @Override
            public void stop() throws InterruptedException {
                consumer.shutdown();
                application.join();
            }
        };
    }

    private static void poll(DefaultLitePullConsumer consumer, Wish wish) {
        try {
            List<MessageExt> batch = consumer.poll(0);
            wish.show(batch);
            if (batch.isEmpty()) {
                // A poll that waits would hold the consumer's lock all the time.
                Thread.sleep(50);
            } else {
                consumer.commitSync();
            }
        } catch (IllegalStateException | InterruptedException stopped) {
            // The consumer was shut down meanwhile, which ends the loop.
        }
    }
}
