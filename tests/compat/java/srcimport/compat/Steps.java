package compat;

import com.alibaba.fastjson2.JSON;
import java.io.BufferedReader;
import java.io.InputStreamReader;
import java.nio.charset.StandardCharsets;
import java.util.ArrayList;
import java.util.Arrays;
import java.util.List;
import java.util.Map;
import java.util.Random;
import java.util.TreeMap;
import java.util.concurrent.CompletableFuture;
import org.apache.rocketmq.client.consumer.AckCallback;
import org.apache.rocketmq.client.consumer.AckResult;
import org.apache.rocketmq.client.consumer.DefaultMQPullConsumer;
import org.apache.rocketmq.client.consumer.PopCallback;
import org.apache.rocketmq.client.consumer.PopResult;
import org.apache.rocketmq.client.consumer.PullResult;
import org.apache.rocketmq.client.impl.MQClientAPIImpl;
import org.apache.rocketmq.client.impl.factory.MQClientInstance;
import org.apache.rocketmq.client.producer.LocalTransactionState;
import org.apache.rocketmq.client.producer.SendResult;
import org.apache.rocketmq.client.producer.SendStatus;
import org.apache.rocketmq.client.producer.TransactionListener;
import org.apache.rocketmq.client.producer.TransactionMQProducer;
import org.apache.rocketmq.common.UtilAll;
import org.apache.rocketmq.common.message.Message;
import org.apache.rocketmq.common.message.MessageExt;
import org.apache.rocketmq.common.message.MessageQueue;
import org.apache.rocketmq.remoting.protocol.header.AckMessageRequestHeader;
import org.apache.rocketmq.remoting.protocol.header.ChangeInvisibleTimeRequestHeader;
import org.apache.rocketmq.remoting.protocol.header.ExtraInfoUtil;
import org.apache.rocketmq.remoting.protocol.header.PopMessageRequestHeader;

/**
 * Steps NAMESRV BROKER_NAME GROUP
 *
 * Makes one call of the stock client for each line of standard input, and prints its result as a line of JSON. A line is
 * a command of {@link #run} and its arguments, separated by tabs. The key of a message is its name.
 */
@SuppressWarnings("deprecation")
public final class Steps implements TransactionListener {
    private static final int TIMEOUT_MS = 30_000;

    private final String brokerName;
    private final TransactionMQProducer producer = new TransactionMQProducer("producers");
    private final DefaultMQPullConsumer consumer;
    private final MQClientInstance client;
    private final MQClientAPIImpl api;
    private volatile LocalTransactionState answer = LocalTransactionState.UNKNOW;

    private Steps(String nameServer, String brokerName, String group) throws Exception {
        this.brokerName = brokerName;
        producer.setNamesrvAddr(nameServer);
        producer.setInstanceName("steps");
        producer.setPollNameServerInterval(1000);
        producer.setHeartbeatBrokerInterval(1000);
        producer.setSendMsgTimeout(TIMEOUT_MS);
        producer.setTransactionListener(this);
        producer.start();
        consumer = new DefaultMQPullConsumer(group);
        consumer.setNamesrvAddr(nameServer);
        consumer.setInstanceName("steps");
        consumer.start();
        client = producer.getDefaultMQProducerImpl().getMqClientFactory();
        api = client.getMQClientAPIImpl();
    }

    public static void main(String[] args) throws Exception {
        WarmUp.run(args[0], null);
        Steps steps = new Steps(args[0], args[1], args[2]);
        BufferedReader lines = new BufferedReader(new InputStreamReader(System.in, StandardCharsets.UTF_8));
        for (String line; (line = lines.readLine()) != null;) {
            Map<String, Object> result;
            try {
                result = map("result", steps.run(line.split("\t")));
            } catch (Exception e) {
                result = map("error", e.toString());
            }
            System.out.println(JSON.toJSONString(result));
        }
        System.exit(0);
    }

    @Override
    public LocalTransactionState executeLocalTransaction(Message message, Object state) {
        return (LocalTransactionState) state;
    }

    @Override
    public LocalTransactionState checkLocalTransaction(MessageExt message) {
        return answer;
    }

    private Object run(String[] words) throws Exception {
        String topic = words[1];
        switch (words[0]) {
            case "route": // TOPIC
                client.updateTopicRouteInfoFromNameServer(topic);
                return producer.fetchPublishMessageQueues(topic).size() + " " + leader();
            case "send": { // TOPIC QUEUE NAME SIZE LEVEL DELAY_MS
                Message message = message(topic, words[3], Integer.parseInt(words[4]));
                if (!words[5].equals("0")) {
                    message.setDelayTimeLevel(Integer.parseInt(words[5]));
                }
                if (!words[6].equals("0")) {
                    message.setDelayTimeMs(Long.parseLong(words[6]));
                }
                return sent(producer.send(message, queue(words)));
            }
            case "batch": { // TOPIC QUEUE NAME...
                List<Message> batch = new ArrayList<>();
                for (String name : Arrays.copyOfRange(words, 3, words.length)) {
                    batch.add(message(topic, name, 100));
                }
                return sent(producer.send(batch, queue(words)));
            }
            case "transact": // TOPIC NAME STATE
                return sent(producer.sendMessageInTransaction(
                    message(topic, words[2], 100), LocalTransactionState.valueOf(words[3])));
            case "answer": // STATE, for all checks of transactions from now on
                answer = LocalTransactionState.valueOf(words[1]);
                return true;
            case "recall": // TOPIC HANDLE
                return producer.recallMessage(topic, words[2]);
            case "read": // TOPIC QUEUE
                return read(queue(words));
            case "find": // TOPIC KEY
                return shown(producer.queryMessage(topic, words[2], 32, 0, Long.MAX_VALUE).getMessageList());
            case "send-back": { // TOPIC QUEUE OFFSET LEVEL
                PullResult pulled = consumer.pull(queue(words), "*", Long.parseLong(words[3]), 1);
                consumer.sendMessageBack(pulled.getMsgFoundList().get(0), Integer.parseInt(words[4]), brokerName);
                return true;
            }
            case "pop": // TOPIC GROUP COUNT INVISIBLE_MS
                return pop(topic, words[2], Integer.parseInt(words[3]), Long.parseLong(words[4]));
            case "ack": // TOPIC GROUP RECEIPT
                return ack(topic, words[2], words[3]);
            case "change": // TOPIC GROUP RECEIPT INVISIBLE_MS
                return change(topic, words[2], words[3], Long.parseLong(words[4]));
            default:
                throw new IllegalArgumentException("no such command: " + words[0]);
        }
    }

    private String leader() {
        return client.findBrokerAddressInPublish(brokerName);
    }

    private MessageQueue queue(String[] words) {
        return new MessageQueue(words[1], brokerName, Integer.parseInt(words[2]));
    }

    /** The client compresses a body of 4 KiB or more. */
    private static Message message(String topic, String name, int size) {
        byte[] body = new byte[size];
        new Random(name.hashCode()).nextBytes(body);
        Message message = new Message(topic, "tag" + (name.hashCode() & 1), name, name.length(), body, true);
        message.putUserProperty("city", "Z\u00fcrich");
        return message;
    }

    private static Map<String, Object> sent(SendResult result) {
        if (result.getSendStatus() != SendStatus.SEND_OK) {
            throw new IllegalStateException(result.toString());
        }
        return map("offset", result.getQueueOffset(), "handle", result.getRecallHandle());
    }

    private List<Object> read(MessageQueue queue) throws Exception {
        List<Object> all = new ArrayList<>();
        long end = consumer.maxOffset(queue);
        for (long offset = consumer.minOffset(queue); offset < end;) {
            PullResult pulled = consumer.pull(queue, "*", offset, 32);
            if (pulled.getMsgFoundList() == null) {
                throw new IllegalStateException("at " + offset + " of " + queue + ": " + pulled);
            }
            all.addAll(shown(pulled.getMsgFoundList()));
            // A DLedger broker counts a stored batch as one message in the next offset that it suggests.
            offset += pulled.getMsgFoundList().size();
        }
        return all;
    }

    private static List<Object> shown(List<MessageExt> messages) {
        List<Object> all = new ArrayList<>();
        for (MessageExt message : messages) {
            Map<String, String> properties = new TreeMap<>(message.getProperties());
            // The client adds these to what it pulls.
            properties.remove("MIN_OFFSET");
            properties.remove("MAX_OFFSET");
            all.add(map("name", message.getKeys(), "offset", message.getQueueOffset(),
                "physical", message.getCommitLogOffset(), "stored", message.getStoreTimestamp(),
                "born", message.getBornTimestamp(), "bornHost", String.valueOf(message.getBornHost()),
                "flag", message.getFlag(), "reconsumed", message.getReconsumeTimes(),
                "body", UtilAll.crc32(message.getBody()), "properties", properties));
        }
        return all;
    }

    /** Returns pairs of name and receipt. */
    private List<Object> pop(String topic, String group, int count, long invisibleMs) throws Exception {
        PopMessageRequestHeader header = new PopMessageRequestHeader();
        header.setTopic(topic);
        header.setConsumerGroup(group);
        header.setQueueId(-1);
        header.setMaxMsgNums(count);
        header.setInvisibleTime(invisibleMs);
        header.setBornTime(System.currentTimeMillis());
        CompletableFuture<PopResult> done = new CompletableFuture<>();
        api.popMessageAsync(brokerName, leader(), header, TIMEOUT_MS, new PopCallback() {
            @Override
            public void onSuccess(PopResult result) {
                done.complete(result);
            }

            @Override
            public void onException(Throwable problem) {
                done.completeExceptionally(problem);
            }
        });
        List<Object> all = new ArrayList<>();
        if (done.get().getMsgFoundList() != null) {
            done.get().getMsgFoundList().forEach(m -> all.add(Arrays.asList(m.getKeys(), m.getProperty("POP_CK"))));
        }
        return all;
    }

    private String ack(String topic, String group, String receipt) throws Exception {
        String[] parts = ExtraInfoUtil.split(receipt);
        AckMessageRequestHeader header = new AckMessageRequestHeader();
        header.setTopic(ExtraInfoUtil.getRealTopic(parts, topic, group));
        header.setConsumerGroup(group);
        header.setQueueId(ExtraInfoUtil.getQueueId(parts));
        header.setOffset(ExtraInfoUtil.getQueueOffset(parts));
        header.setExtraInfo(receipt);
        Acked done = new Acked();
        api.ackMessageAsync(leader(), TIMEOUT_MS, done, header);
        return done.get().getStatus().name();
    }

    /** Returns the new receipt. */
    private String change(String topic, String group, String receipt, long invisibleMs) throws Exception {
        String[] parts = ExtraInfoUtil.split(receipt);
        ChangeInvisibleTimeRequestHeader header = new ChangeInvisibleTimeRequestHeader();
        header.setTopic(ExtraInfoUtil.getRealTopic(parts, topic, group));
        header.setConsumerGroup(group);
        header.setQueueId(ExtraInfoUtil.getQueueId(parts));
        header.setOffset(ExtraInfoUtil.getQueueOffset(parts));
        header.setExtraInfo(receipt);
        header.setInvisibleTime(invisibleMs);
        Acked done = new Acked();
        api.changeInvisibleTimeAsync(brokerName, leader(), header, TIMEOUT_MS, done);
        if (done.get().getExtraInfo() == null) {
            throw new IllegalStateException(done.get().toString());
        }
        return done.get().getExtraInfo();
    }

    private static Map<String, Object> map(Object... pairs) {
        Map<String, Object> map = new TreeMap<>();
        for (int i = 0; i < pairs.length; i += 2) {
            map.put((String) pairs[i], pairs[i + 1]);
        }
        return map;
    }

    private static final class Acked extends CompletableFuture<AckResult> implements AckCallback {
        @Override
        public void onSuccess(AckResult result) {
            complete(result);
        }

        @Override
        public void onException(Throwable problem) {
            completeExceptionally(problem);
        }
    }
}
