package example;

import java.util.HashSet;
import java.util.List;
import java.util.UUID;
import org.apache.rocketmq.spring.core.RocketMQTemplate;
import org.apache.rocketmq.spring.support.RocketMQHeaders;
import org.springframework.boot.ApplicationRunner;
import org.springframework.boot.SpringApplication;
import org.springframework.boot.autoconfigure.SpringBootApplication;
import org.springframework.context.annotation.Bean;
import org.springframework.messaging.support.MessageBuilder;

/** Sends three orders, and ends when {@link Billing} has received them. */
@SpringBootApplication
public class Shop {
    public static void main(String[] args) {
        // A service would keep running instead.
        System.exit(SpringApplication.exit(SpringApplication.run(Shop.class, args)));
    }

    @Bean
    ApplicationRunner placeOrders(RocketMQTemplate rocketMQ, Billing billing) {
        return args -> {
            var pending = new HashSet<Order>();
            for (String item : List.of("tea", "rice", "noodles")) {
                var order = new Order(UUID.randomUUID().toString(), item);
                var message = MessageBuilder.withPayload(order).setHeader(RocketMQHeaders.KEYS, order.id()).build();
                // The destination is TOPIC:TAG.
                rocketMQ.syncSend("Orders:spring-boot", message);
                System.out.println("sent " + order.id() + " " + order.item());
                pending.add(order);
            }
            while (!pending.isEmpty()) {
                pending.remove(billing.awaitNext());
            }
        };
    }
}
