package compat;

import java.io.BufferedReader;
import java.io.InputStreamReader;
import java.nio.charset.StandardCharsets;
import org.apache.rocketmq.client.producer.LocalTransactionState;
import org.apache.rocketmq.client.producer.TransactionListener;
import org.apache.rocketmq.client.producer.TransactionMQProducer;
import org.apache.rocketmq.common.message.Message;
import org.apache.rocketmq.common.message.MessageExt;

/**
 * Payer NAMESRV: for each line "send TOPIC BODY" of standard input, a producer sends a transaction, and prints "done TOPIC send".
 * It leaves the body "open" undecided until it is asked, and commits all others at once.
 */
public final class Payer implements TransactionListener {
    @Override
    public LocalTransactionState executeLocalTransaction(Message message, Object argument) {
        return argument.equals("open") ? LocalTransactionState.UNKNOW : LocalTransactionState.COMMIT_MESSAGE;
    }

    @Override
    public LocalTransactionState checkLocalTransaction(MessageExt message) {
        return LocalTransactionState.COMMIT_MESSAGE;
    }

    public static void main(String[] arguments) throws Exception {
        WarmUp.run(arguments[0], null);
        TransactionMQProducer producer = new TransactionMQProducer("payers");
        producer.setNamesrvAddr(arguments[0]);
        producer.setSendMsgTimeout(20_000);
        producer.setHeartbeatBrokerInterval(1_000);
        producer.setTransactionListener(new Payer());
        producer.start();
        BufferedReader input = new BufferedReader(new InputStreamReader(System.in, StandardCharsets.UTF_8));
        for (String line = input.readLine(); line != null; line = input.readLine()) {
            String[] words = line.split(" ");
            producer.sendMessageInTransaction(new Message(words[1], words[2].getBytes(StandardCharsets.UTF_8)), words[2]);
            System.out.println("done " + words[1] + " send");
        }
        System.exit(0);
    }
}
