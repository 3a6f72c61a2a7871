package compat;

import java.util.Arrays;
import java.util.concurrent.TimeUnit;
import org.apache.rocketmq.client.exception.MQBrokerException;
import org.apache.rocketmq.client.exception.MQClientException;
import org.apache.rocketmq.client.producer.DefaultMQProducer;
import org.apache.rocketmq.common.message.Message;
import org.apache.rocketmq.common.message.MessageQueue;
import org.apache.rocketmq.remoting.RPCHook;
import org.apache.rocketmq.remoting.exception.RemotingException;

/**
 * Loads the client's classes before a test depends on one of the client's timeouts. On a busy machine, the first request
 * of a JVM can use up those 3 s before it has left the process. The warm-up changes nothing in the cluster.
 *
 * <p>WarmUp CLASS ARGS...: warms up at the name server of the property rocketmq.namesrv.addr, and then runs CLASS.
 */
public final class WarmUp {
    private static final String ABSENT = "warm_up_absent";
    private static final long PATIENCE_NANOS = TimeUnit.SECONDS.toNanos(60);

    private WarmUp() {
    }

    public static void main(String[] args) throws Exception {
        String namesrv = System.getProperty("rocketmq.namesrv.addr");
        if (namesrv != null) {
            run(namesrv, null);
        }
        Object others = Arrays.copyOfRange(args, 1, args.length);
        Class.forName(args[0]).getMethod("main", String[].class).invoke(null, others);
    }

    /** Returns once the servers have answered a send, or the request for its route. */
    static void run(String namesrv, RPCHook signer) throws Exception {
        DefaultMQProducer producer = new DefaultMQProducer("warm_up", signer);
        producer.setNamesrvAddr(namesrv);
        producer.setInstanceName("warm_up");
        // Without a template, the broker cannot create the topic and refuses the message.
        producer.setCreateTopicKey(ABSENT);
        producer.start();
        long begin = System.nanoTime();
        try {
            while (!isAnswered(producer)) {
                if (System.nanoTime() - begin > PATIENCE_NANOS) {
                    throw new AssertionError("no answer to the warm-up at " + namesrv);
                }
                Thread.sleep(100);
            }
        } finally {
            producer.shutdown();
        }
    }

    private static boolean isAnswered(DefaultMQProducer producer) throws InterruptedException {
        try {
            String broker = producer.fetchPublishMessageQueues("TBW102").get(0).getBrokerName();
            producer.send(new Message(ABSENT, new byte[1]), new MessageQueue(ABSENT, broker, 0));
            throw new AssertionError("the broker has stored a message without a topic");
        } catch (MQBrokerException refusal) {
            return true;
        } catch (MQClientException | RemotingException error) {
            for (Throwable cause = error; cause != null; cause = cause.getCause()) {
                if (cause instanceof RemotingException) {
                    return false;
                }
            }
            return true;
        }
    }
}
