package compat;

import java.util.concurrent.CountDownLatch;
import java.util.concurrent.TimeUnit;
import org.apache.rocketmq.client.consumer.DefaultMQPushConsumer;
import org.apache.rocketmq.client.consumer.listener.ConsumeConcurrentlyStatus;
import org.apache.rocketmq.client.consumer.listener.MessageListenerConcurrently;
import org.apache.rocketmq.common.consumer.ConsumeFromWhere;
import org.apache.rocketmq.common.message.MessageClientExt;
import org.apache.rocketmq.common.message.MessageExt;

/**
 * Drain NAMESRV GROUP TOPIC COUNT SECONDS
 *
 * Consumes until COUNT messages have arrived or SECONDS have passed, prints
 * {@code queueId queueOffset offsetMessageId arrivalMillis body} (wall clock) for each, commits and leaves the group.
 * Exits with 1 if fewer arrived.
 */
public final class Drain {
    private Drain() {
    }

    public static void main(String[] args) throws Exception {
        if (args.length != 5) {
            System.err.println("usage: Drain NAMESRV GROUP TOPIC COUNT SECONDS");
            System.exit(2);
        }
        WarmUp.run(args[0], null);
        CountDownLatch open = new CountDownLatch(Integer.parseInt(args[3]));
        DefaultMQPushConsumer consumer = new DefaultMQPushConsumer(args[1]);
        consumer.setNamesrvAddr(args[0]);
        consumer.setConsumeFromWhere(ConsumeFromWhere.CONSUME_FROM_FIRST_OFFSET);
        consumer.subscribe(args[2], "*");
        consumer.registerMessageListener((MessageListenerConcurrently) (batch, context) -> {
            for (MessageExt message : batch) {
                synchronized (open) {
                    System.out.println(message.getQueueId() + " " + message.getQueueOffset() + " "
                        + ((MessageClientExt) message).getOffsetMsgId() + " " + System.currentTimeMillis() + " "
                        + Env.text(message.getBody()));
                    open.countDown();
                }
            }
            return ConsumeConcurrentlyStatus.CONSUME_SUCCESS;
        });
        consumer.setAwaitTerminationMillisWhenShutdown(10_000);
        consumer.start();
        boolean all = open.await(Long.parseLong(args[4]), TimeUnit.SECONDS);
        consumer.shutdown();
        System.exit(all ? 0 : 1);
    }
}
