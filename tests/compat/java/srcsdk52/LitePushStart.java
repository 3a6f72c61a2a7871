package org.apache.rocketmq.client.java.impl.consumer;

import org.apache.rocketmq.client.apis.consumer.LitePushConsumer;
import org.apache.rocketmq.client.apis.consumer.LitePushConsumerBuilder;

/**
 * Starts a lite push consumer without a race of rocketmq-client-java 5.2.2, which it also has at RocketMQ's proxy.
 *
 * <p>PushConsumerImpl.startUp schedules the first scan of assignments for a second later. LitePushConsumerImpl.startUp
 * then makes a blocking call, and only after that is the consumer running. If the scan comes first,
 * ProcessQueueImpl.receiveMessageImmediately returns without a request. ProcessQueueImpl.expired should end that
 * after some minutes, but its subtraction of Long.MIN_VALUE overflows, so the consumer never receives.
 *
 * <p>Only a scan before the end of the start is left out. The class is in the SDK's package to override that method.
 */
public final class LitePushStart {
    public static LitePushConsumer build(LitePushConsumerBuilder builder) {
        LitePushConsumerImpl consumer = new LitePushConsumerImpl((LitePushConsumerBuilderImpl) builder) {
            @Override
            void scanAssignments() {
                if (isRunning()) super.scanAssignments();
            }
        };
        consumer.startAsync().awaitRunning();
        return consumer;
    }
}
