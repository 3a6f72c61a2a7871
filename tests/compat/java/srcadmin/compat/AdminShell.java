package compat;

import java.io.BufferedReader;
import java.io.IOException;
import java.io.InputStreamReader;
import java.net.InetAddress;
import java.net.ServerSocket;
import java.net.Socket;
import java.nio.charset.StandardCharsets;
import java.util.concurrent.Executors;
import org.apache.rocketmq.remoting.exception.RemotingException;
import org.apache.rocketmq.remoting.netty.NettyClientConfig;
import org.apache.rocketmq.remoting.netty.NettyRemotingClient;
import org.apache.rocketmq.remoting.protocol.RemotingCommand;
import org.apache.rocketmq.remoting.protocol.RequestCode;
import org.apache.rocketmq.tools.command.MQAdminStartup;

/**
 * Runs mqadmin commands in one JVM, because starting one for each takes seconds. Each input line is a
 * command with its words separated by tabs; its output is followed by a line that contains only {@link #END}.
 */
public final class AdminShell extends MQAdminStartup {
    private static final String END = "--end-of-command--";
    private static final int WARM_UP_MILLIS = 60_000;

    private AdminShell() {
    }

    public static void main(String[] args) {
        try {
            warmUp();
            serve();
        } catch (IOException | InterruptedException | RemotingException e) {
            e.printStackTrace();
            System.exit(1);
        }
        System.exit(0);
    }

    /**
     * Does what {@link WarmUp} does, without a server, which only the commands name. The client sends a request to an echo,
     * refuses it when it comes back, and takes the echo of that refusal for its answer.
     */
    private static void warmUp() throws IOException, InterruptedException, RemotingException {
        NettyClientConfig config = new NettyClientConfig();
        config.setUseTLS(false);
        config.setConnectTimeoutMillis(WARM_UP_MILLIS);
        NettyRemotingClient client = new NettyRemotingClient(config);
        try (ServerSocket echo = new ServerSocket(0, 1, InetAddress.getByName("127.0.0.1"))) {
            Executors.newSingleThreadExecutor().submit(() -> {
                try (Socket socket = echo.accept()) {
                    for (int next; (next = socket.getInputStream().read()) >= 0;) {
                        socket.getOutputStream().write(next);
                    }
                    return null;
                }
            });
            client.start();
            RemotingCommand request = RemotingCommand.createRequestCommand(RequestCode.GET_BROKER_CLUSTER_INFO, null);
            client.invokeSync("127.0.0.1:" + echo.getLocalPort(), request, WARM_UP_MILLIS);
        } finally {
            client.shutdown();
        }
    }

    private static void serve() throws IOException {
        System.setErr(System.out);
        BufferedReader in = new BufferedReader(new InputStreamReader(System.in, StandardCharsets.UTF_8));
        for (String line = in.readLine(); line != null; line = in.readLine()) {
            SUB_COMMANDS.clear(); // some commands would reuse a closed client in their second run
            try {
                // Without a command, mqadmin lists all of them.
                MQAdminStartup.main0(line.isEmpty() ? new String[0] : line.split("\t"), null);
            } catch (Throwable e) {
                e.printStackTrace();
            }
            System.out.println();
            System.out.println(END);
            System.out.flush();
        }
    }
}
