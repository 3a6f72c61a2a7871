package compat;

import java.io.IOException;
import java.nio.file.Files;
import java.nio.file.Path;
import java.nio.file.Paths;
import java.util.TreeSet;
import org.apache.rocketmq.acl.common.AclClientRPCHook;
import org.apache.rocketmq.acl.common.SessionCredentials;
import org.apache.rocketmq.client.consumer.DefaultMQPullConsumer;
import org.apache.rocketmq.client.consumer.PullResult;
import org.apache.rocketmq.client.exception.MQBrokerException;
import org.apache.rocketmq.client.producer.DefaultMQProducer;
import org.apache.rocketmq.common.message.Message;
import org.apache.rocketmq.common.message.MessageQueue;
import org.apache.rocketmq.remoting.RPCHook;

/**
 * FromSecret FOLDER GROUP (send|read):TOPIC...
 *
 * An application that knows only the Secret of its RaftUser, mounted at FOLDER. Prints each step with its result:
 * {@code sent}, the bodies that it has read, or {@code refused CODE}. It sends the name of its user.
 */
public final class FromSecret {
    private static final int TIMEOUT_MS = 20_000;

    private FromSecret() {
    }

    @SuppressWarnings("deprecation")
    public static void main(String[] args) throws Exception {
        Path secret = Paths.get(args[0]);
        System.setProperty("tls.enable", "true");
        System.setProperty("tls.test.mode.enable", "false");
        System.setProperty("tls.client.authServer", "true");
        System.setProperty("tls.client.trustCertPath", secret.resolve("ca.crt").toString());
        String user = entry(secret, "accessKey");
        String nameServer = entry(secret, "namesrvAddr");
        RPCHook signer = new AclClientRPCHook(new SessionCredentials(user, entry(secret, "secretKey")));
        WarmUp.run(nameServer, null);
        DefaultMQProducer producer = new DefaultMQProducer(args[1], signer);
        DefaultMQPullConsumer consumer = new DefaultMQPullConsumer(args[1], signer);
        producer.setNamesrvAddr(nameServer);
        consumer.setNamesrvAddr(nameServer);
        producer.start();
        consumer.start();
        for (int at = 2; at < args.length; at++) {
            String topic = args[at].split(":")[1];
            TreeSet<String> results = new TreeSet<>();
            try {
                for (MessageQueue queue : consumer.fetchSubscribeMessageQueues(topic)) {
                    if (args[at].startsWith("send:")) {
                        producer.send(new Message(topic, user.getBytes("UTF-8")), queue, TIMEOUT_MS);
                        results.add("sent");
                        continue;
                    }
                    PullResult pulled = consumer.pull(queue, "*", 0, 32, TIMEOUT_MS);
                    if (pulled.getMsgFoundList() != null) {
                        pulled.getMsgFoundList().forEach(message -> results.add(Env.text(message.getBody())));
                    }
                }
            } catch (MQBrokerException refusal) {
                results.add("refused " + refusal.getResponseCode());
            }
            System.out.println(args[at] + " " + String.join(",", results));
        }
        System.exit(0);
    }

    private static String entry(Path secret, String key) throws IOException {
        return Env.text(Files.readAllBytes(secret.resolve(key)));
    }
}
