package compat;

import java.nio.charset.StandardCharsets;
import java.util.ArrayList;
import java.util.Arrays;
import java.util.Collections;
import java.util.List;
import java.util.Set;
import java.util.concurrent.Callable;
import java.util.concurrent.CopyOnWriteArrayList;
import org.apache.rocketmq.client.consumer.DefaultMQPullConsumer;
import org.apache.rocketmq.client.consumer.DefaultMQPushConsumer;
import org.apache.rocketmq.client.consumer.PullResult;
import org.apache.rocketmq.client.consumer.listener.ConsumeConcurrentlyStatus;
import org.apache.rocketmq.client.consumer.listener.ConsumeOrderlyStatus;
import org.apache.rocketmq.client.consumer.listener.MessageListenerConcurrently;
import org.apache.rocketmq.client.consumer.listener.MessageListenerOrderly;
import org.apache.rocketmq.client.producer.DefaultMQProducer;
import org.apache.rocketmq.client.producer.SendResult;
import org.apache.rocketmq.client.producer.SendStatus;
import org.apache.rocketmq.common.consumer.ConsumeFromWhere;
import org.apache.rocketmq.common.message.Message;
import org.apache.rocketmq.common.message.MessageExt;
import org.apache.rocketmq.common.message.MessageQueue;

/**
 * Old NAMESRV: scenarios for a client of 2017, which sends requests to listenPort - 2. Prints PASS or
 * FAIL for each and exits with 1 if one failed.
 */
public final class Old {
    private static final long PATIENCE_MS = 60_000;
    private static final String RUN = "old_" + System.currentTimeMillis();
    private static String namesrv;

    private Old() {
    }

    private interface Scenario {
        void run() throws Exception;
    }

    public static void main(String[] args) throws Exception {
        namesrv = args[0];
        WarmUp.run(namesrv, null);
        boolean good = run("tags", Old::tags);
        good &= run("batch", Old::batch);
        good &= run("delay and retry", Old::delayAndRetry);
        good &= run("order", Old::order);
        good &= run("pull", Old::pull);
        // Threads of the old client keep running after its shutdown.
        System.exit(good ? 0 : 1);
    }

    private static boolean run(String name, Scenario scenario) {
        try {
            scenario.run();
            System.out.println("PASS " + name);
            return true;
        } catch (Throwable error) {
            System.out.println("FAIL " + name + ": " + error);
            error.printStackTrace(System.out);
            return false;
        }
    }

    private static void await(String what, Callable<Boolean> condition) throws Exception {
        long until = System.currentTimeMillis() + PATIENCE_MS;
        while (!condition.call()) {
            if (System.currentTimeMillis() > until) {
                throw new AssertionError("no " + what);
            }
            Thread.sleep(20);
        }
    }

    private static DefaultMQProducer producer(String name) throws Exception {
        DefaultMQProducer producer = new DefaultMQProducer(RUN + "_p_" + name);
        producer.setNamesrvAddr(namesrv);
        producer.setInstanceName("producer " + name);
        if (!producer.isVipChannelEnabled()) {
            throw new AssertionError("this client does not use listenPort - 2");
        }
        producer.start();
        producer.createTopic("TBW102", RUN + "_" + name, 4);
        return producer;
    }

    private static DefaultMQPushConsumer consumer(String name, String expression) throws Exception {
        DefaultMQPushConsumer consumer = new DefaultMQPushConsumer(RUN + "_" + name);
        consumer.setNamesrvAddr(namesrv);
        consumer.setInstanceName("consumer " + name);
        consumer.setConsumeFromWhere(ConsumeFromWhere.CONSUME_FROM_FIRST_OFFSET);
        consumer.subscribe(RUN + "_" + name, expression);
        return consumer;
    }

    private static Message message(String name, String tag, String body) {
        return new Message(RUN + "_" + name, tag, "key", body.getBytes(StandardCharsets.UTF_8));
    }

    private static void sendOk(SendResult result) {
        if (result.getSendStatus() != SendStatus.SEND_OK || result.getOffsetMsgId() == null) {
            throw new AssertionError(result.toString());
        }
    }

    private static String body(MessageExt message) {
        return new String(message.getBody(), StandardCharsets.UTF_8);
    }

    private static MessageListenerConcurrently into(List<String> got) {
        return (messages, context) -> {
            messages.forEach(message -> got.add(body(message)));
            return ConsumeConcurrentlyStatus.CONSUME_SUCCESS;
        };
    }

    private static void expect(List<String> got, List<String> want) {
        List<String> sorted = new ArrayList<>(got);
        Collections.sort(sorted);
        if (!sorted.equals(want)) {
            throw new AssertionError(sorted + " instead of " + want);
        }
    }

    private static void tags() throws Exception {
        DefaultMQProducer producer = producer("tags");
        for (int i = 0; i < 10; i++) {
            sendOk(producer.send(message("tags", i % 2 == 0 ? "wanted" : "other", "m" + i)));
        }
        List<String> got = new CopyOnWriteArrayList<>();
        DefaultMQPushConsumer consumer = consumer("tags", "wanted");
        consumer.registerMessageListener(into(got));
        consumer.start();
        await("five messages", () -> got.size() >= 5);
        expect(got, Arrays.asList("m0", "m2", "m4", "m6", "m8"));
        consumer.shutdown();
        producer.shutdown();
    }

    private static void batch() throws Exception {
        DefaultMQProducer producer = producer("batch");
        List<Message> messages = new ArrayList<>();
        for (int i = 0; i < 5; i++) {
            messages.add(message("batch", "t", "b" + i));
        }
        sendOk(producer.send(messages));
        List<String> got = new CopyOnWriteArrayList<>();
        DefaultMQPushConsumer consumer = consumer("batch", "*");
        consumer.registerMessageListener(into(got));
        consumer.start();
        await("five messages", () -> got.size() >= 5);
        expect(got, Arrays.asList("b0", "b1", "b2", "b3", "b4"));
        consumer.shutdown();
        producer.shutdown();
    }

    private static void delayAndRetry() throws Exception {
        DefaultMQProducer producer = producer("retry");
        List<String> got = new CopyOnWriteArrayList<>();
        DefaultMQPushConsumer consumer = consumer("retry", "*");
        consumer.registerMessageListener((MessageListenerConcurrently) (messages, context) -> {
            MessageExt first = messages.get(0);
            got.add(body(first) + first.getReconsumeTimes());
            context.setDelayLevelWhenNextConsume(2);
            return first.getReconsumeTimes() == 0
                ? ConsumeConcurrentlyStatus.RECONSUME_LATER
                : ConsumeConcurrentlyStatus.CONSUME_SUCCESS;
        });
        consumer.start();
        Message message = message("retry", "t", "again");
        message.setDelayTimeLevel(1);
        long begin = System.currentTimeMillis();
        sendOk(producer.send(message));
        await("first delivery", () -> got.size() >= 1);
        if (System.currentTimeMillis() - begin < 900) {
            throw new AssertionError("came too early");
        }
        await("second delivery", () -> got.size() >= 2);
        expect(got, Arrays.asList("again0", "again1"));
        consumer.shutdown();
        producer.shutdown();
    }

    private static void order() throws Exception {
        DefaultMQProducer producer = producer("order");
        List<String> got = new CopyOnWriteArrayList<>();
        DefaultMQPushConsumer consumer = consumer("order", "*");
        consumer.registerMessageListener((MessageListenerOrderly) (messages, context) -> {
            messages.forEach(message -> got.add(body(message)));
            return ConsumeOrderlyStatus.SUCCESS;
        });
        consumer.start();
        for (int i = 0; i < 20; i++) {
            Message message = message("order", "t", String.format("%02d", i));
            sendOk(producer.send(message, (queues, sent, key) -> queues.get(0), "key"));
        }
        await("twenty messages", () -> got.size() >= 20);
        List<String> sorted = new ArrayList<>(got);
        Collections.sort(sorted);
        if (!sorted.equals(got)) {
            throw new AssertionError("out of order: " + got);
        }
        consumer.shutdown();
        producer.shutdown();
    }

    private static void pull() throws Exception {
        DefaultMQProducer producer = producer("pull");
        for (int i = 0; i < 8; i++) {
            sendOk(producer.send(message("pull", "t", "p" + i)));
        }
        DefaultMQPullConsumer consumer = new DefaultMQPullConsumer(RUN + "_pull");
        consumer.setNamesrvAddr(namesrv);
        consumer.setInstanceName("consumer pull");
        consumer.start();
        List<String> got = new ArrayList<>();
        Set<MessageQueue> queues = consumer.fetchSubscribeMessageQueues(RUN + "_pull");
        for (MessageQueue queue : queues) {
            PullResult result = consumer.pull(queue, "*", 0, 32);
            List<MessageExt> found = result.getMsgFoundList();
            (found == null ? Collections.<MessageExt>emptyList() : found).forEach(one -> got.add(body(one)));
            consumer.updateConsumeOffset(queue, result.getNextBeginOffset());
        }
        expect(got, Arrays.asList("p0", "p1", "p2", "p3", "p4", "p5", "p6", "p7"));
        if (queues.size() != 4) {
            throw new AssertionError("queues: " + queues);
        }
        consumer.shutdown();
        producer.shutdown();
    }
}
