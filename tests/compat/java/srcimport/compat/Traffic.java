package compat;

import java.nio.charset.StandardCharsets;
import java.nio.file.Files;
import java.nio.file.Paths;
import java.util.ArrayList;
import java.util.List;
import java.util.Map;
import java.util.concurrent.ConcurrentHashMap;
import org.apache.rocketmq.client.consumer.DefaultMQPushConsumer;
import org.apache.rocketmq.client.consumer.listener.ConsumeConcurrentlyStatus;
import org.apache.rocketmq.client.consumer.listener.ConsumeOrderlyStatus;
import org.apache.rocketmq.client.consumer.listener.MessageListenerConcurrently;
import org.apache.rocketmq.client.consumer.listener.MessageListenerOrderly;
import org.apache.rocketmq.client.producer.LocalTransactionState;
import org.apache.rocketmq.client.producer.SendResult;
import org.apache.rocketmq.client.producer.SendStatus;
import org.apache.rocketmq.client.producer.TransactionListener;
import org.apache.rocketmq.client.producer.TransactionMQProducer;
import org.apache.rocketmq.common.consumer.ConsumeFromWhere;
import org.apache.rocketmq.common.message.Message;
import org.apache.rocketmq.common.message.MessageExt;
import org.apache.rocketmq.remoting.protocol.heartbeat.MessageModel;

/**
 * Traffic NAMESRV STOP_FILE [pull]
 *
 * Stock producers and consumers with default timeouts. They send numbers to the topics ordered, transacted, broadcast and
 * popped until the file exists, and consume each topic with the group of its name; ordered has two consumers. Prints
 * {@code EVENT TOPIC NUMBER QUEUE OFFSET MILLIS} for the events sent, got, stored, commit and rollback, and
 * {@code stopped} when no more is sent. With {@code pull}, for brokers without pops, popped is pulled too.
 */
public final class Traffic implements TransactionListener {
    private static final String[] TOPICS = {"ordered", "transacted", "broadcast", "popped"};
    private static final int PAUSE_MS = 25;

    private final TransactionMQProducer producer = new TransactionMQProducer("producers");
    /** The outcomes of the local transactions that have run. */
    private final Map<Integer, LocalTransactionState> outcomes = new ConcurrentHashMap<>();
    private volatile int transacting;

    public static void main(String[] args) throws Exception {
        WarmUp.run(args[0], null);
        Traffic traffic = new Traffic();
        traffic.producer.setNamesrvAddr(args[0]);
        traffic.producer.setTransactionListener(traffic);
        traffic.producer.start();
        List<Thread> senders = new ArrayList<>();
        for (String topic : TOPICS) {
            consume(args[0], topic, args.length == 2);
            senders.add(new Thread(() -> traffic.produce(topic, args[1])));
        }
        consume(args[0], "ordered", false);
        senders.forEach(Thread::start);
        for (Thread sender : senders) {
            sender.join();
        }
        System.out.println("stopped");
    }

    private static void print(String event, String topic, int number, int queue, long offset) {
        print(event, topic, number, queue, offset, System.currentTimeMillis());
    }

    private static void print(String event, String topic, int number, int queue, long offset, long millis) {
        System.out.println(event + " " + topic + " " + number + " " + queue + " " + offset + " " + millis);
    }

    private static int number(Message message) {
        return Integer.parseInt(new String(message.getBody(), StandardCharsets.UTF_8).trim());
    }

    private static void got(String topic, List<MessageExt> batch) {
        for (MessageExt message : batch) {
            int queue = message.getQueueId();
            print("stored", topic, number(message), queue, message.getQueueOffset(), message.getStoreTimestamp());
            print("got", topic, number(message), queue, message.getQueueOffset());
        }
    }

    private static void consume(String nameServer, String topic, boolean pops) throws Exception {
        DefaultMQPushConsumer consumer = new DefaultMQPushConsumer(topic);
        consumer.setNamesrvAddr(nameServer);
        consumer.setConsumeFromWhere(ConsumeFromWhere.CONSUME_FROM_FIRST_OFFSET);
        consumer.setConsumeThreadMin(2);
        consumer.subscribe(topic, "*");
        if (topic.equals("broadcast")) {
            consumer.setMessageModel(MessageModel.BROADCASTING);
        } else if (topic.equals("popped") && pops) {
            consumer.setClientRebalance(false);
            consumer.setPopInvisibleTime(10_000);
        }
        if (topic.equals("ordered")) {
            consumer.registerMessageListener((MessageListenerOrderly) (batch, context) -> {
                got(topic, batch);
                return ConsumeOrderlyStatus.SUCCESS;
            });
        } else {
            consumer.registerMessageListener((MessageListenerConcurrently) (batch, context) -> {
                // So that some are always in flight: the first retry of a popped message comes after 10 s.
                MessageExt first = batch.get(0);
                if (topic.equals("popped") && number(first) % 10 == 0 && first.getReconsumeTimes() == 0) {
                    return ConsumeConcurrentlyStatus.RECONSUME_LATER;
                }
                got(topic, batch);
                return ConsumeConcurrentlyStatus.CONSUME_SUCCESS;
            });
        }
        consumer.start();
    }

    /** An ordered message is repeated until it is acknowledged. The others are given up. */
    private void produce(String topic, String stopFile) {
        for (int number = 0; !Files.exists(Paths.get(stopFile));) {
            boolean isSent = false;
            try {
                Thread.sleep(PAUSE_MS);
                SendResult result = send(topic, number);
                isSent = result.getSendStatus() == SendStatus.SEND_OK;
                if (isSent) {
                    print("sent", topic, number, result.getMessageQueue().getQueueId(), result.getQueueOffset());
                }
            } catch (Exception e) {
                print("failed", topic, number, -1, -1);
            }
            if (isSent || !topic.equals("ordered")) {
                number++;
            }
        }
        if (topic.equals("transacted")) {
            transacting = -1;
        }
    }

    private SendResult send(String topic, int number) throws Exception {
        Message message = new Message(topic, String.format("%-1000d", number).getBytes(StandardCharsets.UTF_8));
        switch (topic) {
            case "ordered":
                return producer.send(message, (queues, m, key) -> queues.get(number % queues.size()), null);
            case "transacted":
                transacting = number;
                return producer.sendMessageInTransaction(message, null);
            default:
                return producer.send(message);
        }
    }

    /** Rolls back a third, and leaves a fifth to the broker's checks. */
    @Override
    public LocalTransactionState executeLocalTransaction(Message message, Object argument) {
        int number = number(message);
        boolean commits = number % 3 != 0;
        outcomes.put(number, commits ? LocalTransactionState.COMMIT_MESSAGE : LocalTransactionState.ROLLBACK_MESSAGE);
        print(commits ? "commit" : "rollback", message.getTopic(), number, -1, -1);
        return number % 5 == 0 ? LocalTransactionState.UNKNOW : outcomes.get(number);
    }

    @Override
    public LocalTransactionState checkLocalTransaction(MessageExt message) {
        int number = number(message);
        return number == transacting
            ? LocalTransactionState.UNKNOW
            : outcomes.getOrDefault(number, LocalTransactionState.ROLLBACK_MESSAGE);
    }
}
