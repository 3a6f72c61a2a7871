package sdk;

import java.io.IOException;
import java.util.Map;
import org.apache.rocketmq.client.apis.consumer.*;
import org.apache.rocketmq.client.apis.message.MessageBuilder;
import org.apache.rocketmq.client.apis.producer.*;
import org.apache.rocketmq.client.java.impl.consumer.LitePushStart;

/** Adds recall, priority and lite topics. */
public class Driver52 extends Driver {
    public static void main(String[] arguments) throws IOException {
        new Driver52().serve();
    }

    @Override
    String run(Map<String, String> command) throws Exception {
        String name = command.get("client"), action = command.get("do");
        Object client = clients.get(name);
        if (action.equals("recall")) {
            RecallReceipt receipt = ((Producer) client).recallMessage(command.get("topic"), command.get("handle"));
            return "id=" + receipt.getMessageId();
        } else if (action.equals("lite_push")) {
            LitePushConsumer consumer = LitePushStart.build(SDK.newLitePushConsumerBuilder()
                .setClientConfiguration(configuration(command)).setConsumerGroup(command.get("group"))
                .bindTopic(command.get("topic")).setMessageListener(message -> consume(name, message)));
            clients.put(name, consumer);
            consumer.subscribeLite(command.get("lite"));
        } else if (action.equals("lite_simple")) {
            LiteSimpleConsumer consumer = SDK.newLiteSimpleConsumerBuilder()
                .setClientConfiguration(configuration(command)).setConsumerGroup(command.get("group"))
                .bindTopic(command.get("topic")).setAwaitDuration(POLL).build();
            clients.put(name, consumer);
            consumer.subscribeLite(command.get("lite"));
        } else if (action.equals("receive") && client instanceof LiteSimpleConsumer) {
            ((LiteSimpleConsumer) client).receive(16, invisible(command)).forEach(message -> keep(name, message));
        } else if (action.equals("ack") && client instanceof LiteSimpleConsumer) {
            ((LiteSimpleConsumer) client).ack(kept(command));
        } else {
            return super.run(command);
        }
        return "";
    }

    @Override
    MessageBuilder message(Map<String, String> command) {
        MessageBuilder message = super.message(command);
        if (command.containsKey("priority")) message.setPriority(Integer.parseInt(command.get("priority")));
        if (command.containsKey("lite")) message.setLiteTopic(command.get("lite"));
        return message;
    }

    @Override
    String describe(SendReceipt receipt) {
        return super.describe(receipt) + "\thandle=" + receipt.getRecallHandle();
    }
}
