package compat;

import java.lang.reflect.InvocationTargetException;
import java.lang.reflect.Method;
import java.nio.charset.StandardCharsets;
import java.util.ArrayList;
import java.util.Collections;
import java.util.List;
import java.util.Properties;
import java.util.concurrent.CountDownLatch;
import java.util.concurrent.TimeUnit;
import org.apache.rocketmq.client.QueryResult;
import org.apache.rocketmq.client.consumer.DefaultMQPushConsumer;
import org.apache.rocketmq.client.consumer.listener.ConsumeConcurrentlyStatus;
import org.apache.rocketmq.client.consumer.listener.MessageListenerConcurrently;
import org.apache.rocketmq.client.producer.DefaultMQProducer;
import org.apache.rocketmq.client.producer.SendResult;
import org.apache.rocketmq.common.TopicConfig;
import org.apache.rocketmq.common.consumer.ConsumeFromWhere;
import org.apache.rocketmq.common.message.Message;
import org.apache.rocketmq.common.message.MessageExt;
import org.apache.rocketmq.common.message.MessageQueue;
import org.apache.rocketmq.remoting.protocol.admin.ConsumeStats;
import org.apache.rocketmq.tools.admin.DefaultMQAdminExt;

/**
 * AdminCalls NAMESRV BROKER
 *
 * Sends the requests of RocketMQ's dashboard and exporter to a cluster, through the library that they use and over the
 * VIP channel, as the dashboard does. BROKER is the address of the master. A producer and a consumer are connected.
 *
 * Prints {@code CALL name<TAB>answer} for each, with {@code !exception code} as the answer if it failed. Then prints
 * {@code READY clientId offsetMessageId uniqueKey}; the clients stay connected until the program is stopped.
 */
public final class AdminCalls {
    private static final String TOPIC = "tools_topic";
    private static final String GROUP = "tools_group";
    private static final String PRODUCER = "tools_producer";
    private static final String OTHER_TOPIC = "tools_other_topic";
    private static final String OTHER_GROUP = "tools_other_group";
    private static final int QUEUES = 4;
    private static final int MESSAGES = 8;
    /** Timeout. If a Java broker refuses a consumer at first, it tries again with its next heartbeat. Unit: seconds. */
    private static final int PATIENCE = 90;

    private final DefaultMQAdminExt admin = new DefaultMQAdminExt();
    private final String broker;

    private AdminCalls(String namesrv, String broker) throws Exception {
        this.broker = broker;
        admin.setNamesrvAddr(namesrv);
        admin.setInstanceName("tools_admin");
        admin.setVipChannelEnabled(true);
        admin.start();
    }

    public static void main(String[] args) throws Exception {
        if (args.length != 2) {
            System.err.println("usage: AdminCalls NAMESRV BROKER");
            System.exit(2);
        }
        WarmUp.run(args[0], null);
        AdminCalls calls = new AdminCalls(args[0], args[1]);
        calls.ask("createAndUpdateTopicConfig", args[1], topic(TOPIC));
        DefaultMQProducer producer = new DefaultMQProducer(PRODUCER);
        producer.setNamesrvAddr(args[0]);
        producer.setInstanceName("tools_producer");
        producer.start();
        List<SendResult> sent = new ArrayList<>();
        for (int i = 0; i < MESSAGES; i++) {
            sent.add(send(producer, i));
        }
        CountDownLatch left = new CountDownLatch(MESSAGES);
        DefaultMQPushConsumer consumer = consumer(args[0], left);
        if (!left.await(PATIENCE, TimeUnit.SECONDS)) {
            throw new IllegalStateException(left.getCount() + " messages were not consumed");
        }
        calls.awaitOffsets();
        SendResult first = sent.get(0);
        calls.read(consumer.buildMQClientId(), first);
        calls.change();
        System.out.println("READY " + consumer.buildMQClientId() + " " + first.getOffsetMsgId() + " " + first.getMsgId());
        Thread.sleep(Long.MAX_VALUE);
    }

    private static TopicConfig topic(String name) {
        TopicConfig config = new TopicConfig();
        config.setTopicName(name);
        config.setReadQueueNums(QUEUES);
        config.setWriteQueueNums(QUEUES);
        return config;
    }

    /** Sends a message. Retries for a while, because the route of a new topic may not be known yet. */
    private static SendResult send(DefaultMQProducer producer, int number) throws Exception {
        String tag = number == MESSAGES - 1 ? "again" : "once";
        byte[] body = ("message " + number).getBytes(StandardCharsets.UTF_8);
        long until = System.nanoTime() + TimeUnit.SECONDS.toNanos(PATIENCE);
        while (true) {
            try {
                Message message = new Message(TOPIC, tag, "key" + number, body);
                return producer.send(message, new MessageQueue(TOPIC, "broker-a", number % QUEUES));
            } catch (Exception e) {
                if (System.nanoTime() > until) {
                    throw e;
                }
                Thread.sleep(200);
            }
        }
    }

    /** Starts a consumer that sends back the message with the tag "again" once. */
    private static DefaultMQPushConsumer consumer(String namesrv, CountDownLatch left) throws Exception {
        DefaultMQPushConsumer consumer = new DefaultMQPushConsumer(GROUP);
        consumer.setNamesrvAddr(namesrv);
        consumer.setInstanceName("tools_consumer");
        consumer.setConsumeFromWhere(ConsumeFromWhere.CONSUME_FROM_FIRST_OFFSET);
        consumer.setPersistConsumerOffsetInterval(500);
        consumer.subscribe(TOPIC, "*");
        consumer.registerMessageListener((MessageListenerConcurrently) (batch, context) -> {
            context.setDelayLevelWhenNextConsume(1);
            for (MessageExt message : batch) {
                if ("again".equals(message.getTags()) && message.getReconsumeTimes() == 0) {
                    return ConsumeConcurrentlyStatus.RECONSUME_LATER;
                }
                left.countDown();
            }
            return ConsumeConcurrentlyStatus.CONSUME_SUCCESS;
        });
        consumer.start();
        return consumer;
    }

    private void awaitOffsets() throws InterruptedException {
        long until = System.nanoTime() + TimeUnit.SECONDS.toNanos(PATIENCE);
        while (!hasAll() && System.nanoTime() < until) {
            Thread.sleep(100);
        }
    }

    private boolean hasAll() {
        try {
            // The retry topic is listed only from its first commit on.
            ConsumeStats stats = admin.examineConsumeStats(GROUP);
            boolean hasRetries = stats.getOffsetTable().keySet().stream().anyMatch(queue -> !TOPIC.equals(queue.getTopic()));
            return hasRetries && stats.computeTotalDiff() == 0;
        } catch (Exception e) {
            // No offsets have been committed yet.
            return false;
        }
    }

    /** Calls that change nothing. */
    private void read(String clientId, SendResult first) throws Exception {
        long now = System.currentTimeMillis();
        ask("examineBrokerClusterInfo");
        ask("fetchBrokerRuntimeStats", broker);
        ask("getBrokerConfig", broker);
        ask("fetchAllTopicList");
        ask("examineTopicRouteInfo", TOPIC);
        ask("examineTopicStats", TOPIC);
        ask("examineTopicConfig", broker, TOPIC);
        ask("getAllTopicConfig", broker, 5000L);
        ask("getAllSubscriptionGroup", broker, 5000L);
        ask("examineSubscriptionGroupConfig", broker, GROUP);
        ask("queryTopicConsumeByWho", TOPIC);
        ask("examineConsumeStats", GROUP);
        ask("examineConsumeStats", GROUP, TOPIC);
        ask("examineConsumerConnectionInfo", GROUP);
        ask("examineConsumerConnectionInfo", "tools_nobody");
        ask("examineProducerConnectionInfo", PRODUCER, TOPIC);
        ask("getAllProducerInfo", broker);
        ask("getConsumerRunningInfo", GROUP, clientId, false);
        ask("getConsumeStatus", TOPIC, GROUP, clientId);
        ask("queryMessage", TOPIC, "key0", 64, 0L, now);
        Object message = ask("viewMessage", TOPIC, first.getOffsetMsgId());
        if (message != null) {
            ask("messageTrackDetail", message);
        }
        ask("consumeMessageDirectly", GROUP, clientId, TOPIC, first.getMsgId());
        MessageQueue queue = new MessageQueue(TOPIC, "broker-a", 0);
        ask("minOffset", queue);
        ask("maxOffset", queue);
        ask("searchOffset", queue, 0L);
        for (String name : new String[] {"TOPIC_PUT_NUMS", "TOPIC_PUT_SIZE"}) {
            ask("viewBrokerStatsData", broker, name, TOPIC);
        }
        for (String name : new String[] {"GROUP_GET_NUMS", "GROUP_GET_SIZE", "SNDBCK_PUT_NUMS"}) {
            ask("viewBrokerStatsData", broker, name, TOPIC + "@" + GROUP);
        }
        for (String name : new String[] {"BROKER_PUT_NUMS", "BROKER_GET_NUMS"}) {
            ask("viewBrokerStatsData", broker, name, "DefaultCluster");
        }
        ask("getUser", broker, "tools");
        ask("listUser", broker, "");
        ask("listAcl", broker, "", "");
    }

    private void change() throws Exception {
        ask("resetOffsetByTimestamp", TOPIC, GROUP, System.currentTimeMillis(), true);
        ask("createAndUpdateTopicConfig", broker, topic(OTHER_TOPIC));
        Object group = Class.forName("org.apache.rocketmq.remoting.protocol.subscription.SubscriptionGroupConfig")
            .getDeclaredConstructor().newInstance();
        group.getClass().getMethod("setGroupName", String.class).invoke(group, OTHER_GROUP);
        ask("createAndUpdateSubscriptionGroupConfig", broker, group);
        ask("examineSubscriptionGroupConfig", broker, OTHER_GROUP);
        ask("deleteSubscriptionGroup", broker, OTHER_GROUP, true);
        ask("deleteTopicInBroker", Collections.singleton(broker), OTHER_TOPIC);
        ask("deleteTopicInNameServer", Collections.singleton(admin.getNamesrvAddr()), OTHER_TOPIC);
        ask("examineTopicConfig", broker, OTHER_TOPIC);
    }

    /** Calls a method by name with these arguments; prints and returns its answer. */
    private Object ask(String name, Object... arguments) throws Exception {
        StringBuilder label = new StringBuilder(name);
        for (Object argument : arguments) {
            if (argument instanceof String && !((String) argument).matches(".*:.*|[0-9A-F]{32}")) {
                label.append(' ').append(argument);
            }
        }
        Object answer = null;
        String text;
        try {
            answer = method(name, arguments).invoke(admin, arguments);
            text = json(shown(answer));
        } catch (InvocationTargetException e) {
            text = "!" + describe(e.getCause());
        }
        System.out.println("CALL " + label + "\t" + text.replace('\n', ' '));
        return answer;
    }

    private static Method method(String name, Object[] arguments) throws NoSuchMethodException {
        for (Method method : DefaultMQAdminExt.class.getMethods()) {
            if (method.getName().equals(name) && takes(method.getParameterTypes(), arguments)) {
                return method;
            }
        }
        throw new NoSuchMethodException(name);
    }

    private static boolean takes(Class<?>[] types, Object[] arguments) {
        if (types.length != arguments.length) {
            return false;
        }
        for (int i = 0; i < types.length; i++) {
            boolean fits = types[i].isInstance(arguments[i])
                || types[i] == long.class && arguments[i] instanceof Long
                || types[i] == int.class && arguments[i] instanceof Integer
                || types[i] == boolean.class && arguments[i] instanceof Boolean;
            if (!fits) {
                return false;
            }
        }
        return true;
    }

    /** Returns class and response code of an exception. Its message is not compared. */
    private static String describe(Throwable problem) {
        try {
            return problem.getClass().getSimpleName() + " " + problem.getClass().getMethod("getResponseCode").invoke(problem);
        } catch (ReflectiveOperationException e) {
            return problem.getClass().getSimpleName();
        }
    }

    private static Object shown(Object answer) {
        if (answer instanceof MessageExt) {
            MessageExt message = (MessageExt) answer;
            return message.getTopic() + " " + message.getQueueId() + " " + message.getQueueOffset() + " "
                + message.getKeys() + " " + message.getTags() + " " + new String(message.getBody(), StandardCharsets.UTF_8);
        }
        if (answer instanceof QueryResult) {
            List<Object> messages = new ArrayList<>();
            for (MessageExt message : ((QueryResult) answer).getMessageList()) {
                messages.add(shown(message));
            }
            return messages;
        }
        if (answer instanceof Properties) {
            return ((Properties) answer).getProperty("brokerName");
        }
        return answer;
    }

    private static String json(Object value) throws Exception {
        Class<?> type = Class.forName("org.apache.rocketmq.remoting.protocol.RemotingSerializable");
        return String.valueOf(type.getMethod("toJson", Object.class, boolean.class).invoke(null, value, false));
    }
}
