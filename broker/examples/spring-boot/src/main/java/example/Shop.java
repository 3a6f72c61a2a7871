package example;

import java.util.HashSet;
import java.util.List;
import java.util.UUID;
import org.apache.rocketmq.spring.core.RocketMQTemplate;
import org.apache.rocketmq.spring.support.RocketMQHeaders;
import org.springframework.beans.factory.annotation.Value;
import org.springframework.boot.ApplicationRunner;
import org.springframework.boot.SpringApplication;
import org.springframework.boot.autoconfigure.SpringBootApplication;
import org.springframework.context.annotation.Bean;
import org.springframework.messaging.support.MessageBuilder;

/** Sends three orders, and ends when {@link Billing} has received them. */
@SpringBootApplication
public class Shop {
    public static void main(String[] args) {
        configureTls(System.getenv("RAFTMQ_TLS_CA_FILE"));
        String canary = System.getenv().getOrDefault("CANARY", "");
        // A canary differs only in the name of its group.
        System.setProperty("billing.group", canary.isEmpty() ? "spring-boot-billing" : "spring-boot-billing-" + canary);
        // A service would keep running instead.
        System.exit(SpringApplication.exit(SpringApplication.run(Shop.class, args)));
    }

    /**
     * The client takes its authority only from system properties, which it reads once. It verifies that the authority
     * has signed the server's certificate, but cannot verify the host name in it.
     */
    private static void configureTls(String caFile) {
        if (caFile == null || caFile.isEmpty()) {
            return;
        }
        System.setProperty("tls.enable", "true");
        // Without these two, the client accepts any certificate.
        System.setProperty("tls.test.mode.enable", "false");
        System.setProperty("tls.client.authServer", "true");
        System.setProperty("tls.client.trustCertPath", caFile);
    }

    @Bean
    ApplicationRunner placeOrders(RocketMQTemplate rocketMQ, Billing billing, @Value("${CANARY:}") String canary) {
        return args -> {
            var pending = new HashSet<Order>();
            for (String item : List.of("tea", "rice", "noodles")) {
                var order = new Order(UUID.randomUUID().toString(), item);
                var message = MessageBuilder.withPayload(order).setHeader(RocketMQHeaders.KEYS, order.id());
                if (!canary.isEmpty()) {
                    // A header becomes a property, which is the mark of a lane.
                    message.setHeader("env", canary);
                }
                // The destination is TOPIC:TAG.
                rocketMQ.syncSend("Orders:spring-boot", message.build());
                System.out.println("sent " + order.id() + " " + order.item());
                pending.add(order);
            }
            while (!pending.isEmpty()) {
                pending.remove(billing.awaitNext());
            }
        };
    }
}
