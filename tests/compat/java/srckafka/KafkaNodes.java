import kafka.server.KafkaConfig;
import kafka.server.KafkaRaftServer;
import kafka.tools.StorageTool;
import org.apache.kafka.common.utils.Time;
import org.apache.kafka.common.utils.Utils;

/**
 * Formats and starts a Kafka node for each properties file, the controller's first. In one JVM they share their
 * compiled code; three JVMs would keep a small machine busy with compiling for many minutes.
 */
public final class KafkaNodes {
    private static final String CLUSTER_ID = "cmFmdG1xLWJlbmNobWFyaw";

    public static void main(String[] files) throws Exception {
        for (String file : files) {
            int code = StorageTool.execute(new String[] {"format", "-t", CLUSTER_ID, "-c", file}, System.out);
            if (code != 0) {
                System.exit(code);
            }
            new KafkaRaftServer(KafkaConfig.fromProps(Utils.loadProps(file), false), Time.SYSTEM).startup();
        }
    }
}
