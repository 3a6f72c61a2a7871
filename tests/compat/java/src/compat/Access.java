package compat;

import java.util.concurrent.Callable;
import org.apache.rocketmq.acl.common.AclClientRPCHook;
import org.apache.rocketmq.acl.common.SessionCredentials;
import org.apache.rocketmq.client.consumer.DefaultMQPullConsumer;
import org.apache.rocketmq.client.exception.MQBrokerException;
import org.apache.rocketmq.client.producer.DefaultMQProducer;
import org.apache.rocketmq.common.message.Message;
import org.apache.rocketmq.common.message.MessageQueue;
import org.apache.rocketmq.remoting.RPCHook;

/** The users as which clients sign if COMPAT_SECRET is set, and the scenario of those who are refused. */
@SuppressWarnings("deprecation")
final class Access {
    private static final int NO_PERMISSION = 16;
    private static final String SECRET = System.getenv("COMPAT_SECRET");

    static final RPCHook ADMIN = signer("administrator", SECRET);
    static final RPCHook PRODUCER = signer("producer", SECRET);
    static final RPCHook CONSUMER = signer("consumer", SECRET);

    private Access() {
    }

    static void addTo(Scenarios to) {
        if (SECRET != null) {
            to.add("refused", Access::refused);
        }
    }

    private static RPCHook signer(String user, String secret) {
        return secret == null ? null : new AclClientRPCHook(new SessionCredentials(user, secret));
    }

    /** A client without a secret, with a wrong one or without the right can neither send nor pull. */
    private static void refused(Env env) throws Exception {
        String topic = env.topic("refused");
        DefaultMQProducer producer = env.producer();
        env.createTopic(producer, topic, 1);
        MessageQueue queue = producer.fetchPublishMessageQueues(topic).get(0);
        for (RPCHook signer : new RPCHook[] {null, signer("producer", "wrong"), CONSUMER}) {
            expectRefusal("send", () -> env.producer(signer).send(new Message(topic, Env.bytes("no")), queue));
        }
        Env.equal("first offset", 0L, producer.send(new Message(topic, Env.bytes("yes"))).getQueueOffset());
        for (RPCHook signer : new RPCHook[] {null, signer("consumer", "wrong"), PRODUCER}) {
            DefaultMQPullConsumer consumer = new DefaultMQPullConsumer(env.group("refused"), signer);
            consumer.setNamesrvAddr(env.namesrv());
            consumer.start();
            env.closing(consumer::shutdown);
            expectRefusal("pull", () -> consumer.pull(queue, "*", 0, 1));
        }
    }

    private static void expectRefusal(String what, Callable<?> call) throws Exception {
        try {
            throw new AssertionError(what + " was allowed: " + call.call());
        } catch (MQBrokerException e) {
            Env.equal("response to " + what, NO_PERMISSION, e.getResponseCode());
        }
    }
}
