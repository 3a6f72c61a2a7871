package example;

import java.util.concurrent.BlockingQueue;
import java.util.concurrent.LinkedBlockingQueue;
import java.util.concurrent.TimeUnit;
import java.util.concurrent.TimeoutException;
import org.apache.rocketmq.client.consumer.DefaultMQPushConsumer;
import org.apache.rocketmq.common.consumer.ConsumeFromWhere;
import org.apache.rocketmq.spring.annotation.RocketMQMessageListener;
import org.apache.rocketmq.spring.core.RocketMQListener;
import org.apache.rocketmq.spring.core.RocketMQPushConsumerLifecycleListener;
import org.springframework.stereotype.Component;

/** Receives the orders. An order whose listener throws is delivered again later. */
@Component
@RocketMQMessageListener(
    topic = "Orders",
    selectorExpression = "spring-boot",
    consumerGroup = "${billing.group}",
    tlsEnable = "${tls.enable:false}")
public class Billing implements RocketMQListener<Order>, RocketMQPushConsumerLifecycleListener {
    private final BlockingQueue<Order> received = new LinkedBlockingQueue<>();

    @Override
    public void prepareStart(DefaultMQPushConsumer consumer) {
        // Otherwise a new group may skip what is sent while it starts.
        consumer.setConsumeFromWhere(ConsumeFromWhere.CONSUME_FROM_FIRST_OFFSET);
    }

    @Override
    public void onMessage(Order order) {
        System.out.println("received " + order.id() + " " + order.item());
        received.add(order);
    }

    Order awaitNext() throws InterruptedException, TimeoutException {
        Order order = received.poll(1, TimeUnit.MINUTES);
        if (order == null) {
            throw new TimeoutException("no order arrived for a minute");
        }
        return order;
    }
}
