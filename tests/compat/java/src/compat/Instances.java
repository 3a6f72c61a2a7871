package compat;

import java.io.BufferedReader;
import java.io.InputStreamReader;
import java.nio.charset.StandardCharsets;
import java.util.HashMap;
import java.util.Map;
import java.util.Set;
import java.util.concurrent.ConcurrentHashMap;
import org.apache.rocketmq.client.consumer.DefaultMQPushConsumer;
import org.apache.rocketmq.client.consumer.MessageSelector;
import org.apache.rocketmq.client.consumer.listener.ConsumeConcurrentlyStatus;
import org.apache.rocketmq.client.consumer.listener.MessageListenerConcurrently;
import org.apache.rocketmq.common.consumer.ConsumeFromWhere;
import org.apache.rocketmq.common.message.MessageExt;

/**
 * Instances NAMESRV: push consumers with filters, each with connections of its own. They obey the lines of standard
 * input, which tests/releases/applications.py describes.
 */
public final class Instances {
    private static final Set<String> FAILING = ConcurrentHashMap.newKeySet();

    private Instances() {
    }

    public static void main(String[] arguments) {
        try {
            WarmUp.run(arguments[0], null);
            obey(arguments[0]);
            System.exit(0);
        } catch (Exception error) {
            error.printStackTrace();
            System.exit(1);
        }
    }

    private static void obey(String namesrv) throws Exception {
        Map<String, DefaultMQPushConsumer> instances = new HashMap<>();
        BufferedReader input = new BufferedReader(new InputStreamReader(System.in, StandardCharsets.UTF_8));
        for (String line = input.readLine(); line != null; line = input.readLine()) {
            String[] words = line.split(" ", 5);
            String command = words[0];
            String name = words[1];
            if (command.equals("stop")) {
                instances.remove(name).shutdown();
            } else if (command.equals("fail")) {
                FAILING.add(name);
            } else if (command.equals("subscribe")) {
                subscribe(instances.get(name), words);
            } else {
                DefaultMQPushConsumer consumer = create(namesrv, name, words[2].split("@")[0], command.equals("broadcast"));
                subscribe(consumer, words);
                consumer.start();
                instances.put(name, consumer);
            }
            System.out.println("done " + name + " " + command);
        }
    }

    private static void subscribe(DefaultMQPushConsumer consumer, String[] words) throws Exception {
        boolean isSql = words[3].equals("SQL92");
        String topic = words[2].substring(words[2].indexOf('@') + 1);
        consumer.subscribe(topic, isSql ? MessageSelector.bySql(words[4]) : MessageSelector.byTag(words[4]));
    }

    private static DefaultMQPushConsumer create(String namesrv, String name, String group, boolean broadcasts)
        throws Exception {
        DefaultMQPushConsumer consumer = new DefaultMQPushConsumer(group);
        consumer.setNamesrvAddr(namesrv);
        consumer.setInstanceName(name);
        consumer.setConsumeFromWhere(ConsumeFromWhere.CONSUME_FROM_FIRST_OFFSET);
        if (broadcasts) {
            Version.broadcasting(consumer);
        }
        consumer.registerMessageListener((MessageListenerConcurrently) (batch, context) -> {
            boolean fails = FAILING.contains(name);
            String who = fails ? name + "-failed" : name;
            for (MessageExt message : batch) {
                System.out.println("got " + who + " " + new String(message.getBody(), StandardCharsets.UTF_8));
            }
            return fails ? ConsumeConcurrentlyStatus.RECONSUME_LATER : ConsumeConcurrentlyStatus.CONSUME_SUCCESS;
        });
        return consumer;
    }
}
