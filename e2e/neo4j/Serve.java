// Neo4j Community, embedded, with its Bolt connector on: java -cp ... Serve.java DIRECTORY HOST:PORT. Runs until it is killed.

import java.nio.file.Path;
import org.neo4j.configuration.GraphDatabaseSettings;
import org.neo4j.configuration.connectors.BoltConnector;
import org.neo4j.configuration.helpers.SocketAddress;
import org.neo4j.dbms.api.DatabaseManagementServiceBuilder;

public class Serve {
    public static void main(String[] args) throws InterruptedException {
        String[] address = args[1].split(":");
        new DatabaseManagementServiceBuilder(Path.of(args[0]))
                .setConfig(BoltConnector.enabled, true)
                .setConfig(BoltConnector.listen_address, new SocketAddress(address[0], Integer.parseInt(address[1])))
                .setConfig(GraphDatabaseSettings.auth_enabled, false)
                .setConfig(GraphDatabaseSettings.udc_enabled, false)
                .setConfig(GraphDatabaseSettings.pagecache_memory, 1L << 30)
                .build();
        Thread.currentThread().join();
    }
}
