import com.zaxxer.hikari.HikariConfig;
import com.zaxxer.hikari.HikariDataSource;
import java.security.Security;
import java.sql.Connection;
import java.sql.DriverManager;
import java.sql.PreparedStatement;
import java.sql.ResultSet;
import java.sql.SQLException;
import java.util.Properties;
import java.util.concurrent.locks.LockSupport;

/**
 * Writes through what the first argument names: pgjdbc or HikariCP. An argument that begins with
 * "?" is the end of the URL, and the others are properties of HikariCP. If $UNSAFE_CALLS is set,
 * an insert has the timeout that the guide warns of. ../test_drivers.py describes the environment
 * and the output.
 */
class WithJdbc {
    static final String USER = System.getenv("PGUSER");
    static final String PASSWORD = System.getenv("PGPASSWORD");

    interface Call {
        void run(Connection connection) throws SQLException;
    }

    interface Target {
        void run(Call call) throws SQLException;
    }

    /** One writer's own connection, which it replaces after an error. */
    static class Session implements Target {
        final String url;
        Connection connection;

        Session(String url) {
            this.url = url;
        }

        public void run(Call call) throws SQLException {
            if (connection == null || connection.isClosed()) {
                connection = DriverManager.getConnection(url, USER, PASSWORD);
            }
            try {
                call.run(connection);
            } catch (SQLException error) {
                connection.close();
                throw error;
            }
        }
    }

    static void insert(Connection connection, String value) throws SQLException {
        String text = "INSERT INTO writes VALUES (?)";
        try (PreparedStatement statement = connection.prepareStatement(text)) {
            statement.setString(1, value);
            if (System.getenv("UNSAFE_CALLS") != null) {
                statement.setQueryTimeout(3);
            }
            statement.execute();
        }
    }

    static int countAttempt(Connection connection, String value) throws SQLException {
        String text = System.getenv("COUNT_ATTEMPT").replace("$1", "?");
        try (PreparedStatement statement = connection.prepareStatement(text)) {
            statement.setString(1, value);
            ResultSet result = statement.executeQuery();
            result.next();
            return result.getInt(1);
        }
    }

    static void transact(Connection connection, String value) throws SQLException {
        connection.setAutoCommit(false);
        try {
            if (countAttempt(connection, value) == 1) {
                insert(connection, value);
                insert(connection, value);
            }
            connection.commit();
        } catch (SQLException error) {
            connection.rollback();
            throw error;
        }
    }

    static Target createPool(String url, Properties properties) {
        HikariConfig config = new HikariConfig(properties);
        config.setJdbcUrl(url);
        config.setUsername(USER);
        config.setPassword(PASSWORD);
        config.setMaximumPoolSize(Integer.parseInt(System.getenv("POOL_SIZE")));
        config.setInitializationFailTimeout(-1); // The first login can time out on a busy machine.
        HikariDataSource pool = new HikariDataSource(config);
        return call -> {
            try (Connection connection = pool.getConnection()) {
                call.run(connection);
            }
        };
    }

    /** Makes one call, and returns whether it has succeeded. */
    static boolean attempt(Target target, String value, Call call) {
        try {
            target.run(call);
            System.out.println("confirmed " + value);
            return true;
        } catch (SQLException error) {
            System.out.println("failed " + value + " " + error);
            return false;
        } finally {
            LockSupport.parkNanos(1_000_000_000);
        }
    }

    static void write(Target target, int writer) {
        for (int number = 0; ; ) {
            String value = writer + "-" + number;
            if (writer < Integer.parseInt(System.getenv("STATEMENT_WRITERS"))) {
                attempt(target, value, connection -> insert(connection, value));
                number++;
            } else if (attempt(target, value, connection -> transact(connection, value))) {
                number++;
            }
        }
    }

    public static void main(String[] arguments) {
        // The file java.security sets this, and takes precedence over a system property.
        Security.setProperty("networkaddress.cache.negative.ttl", "0");
        String address = System.getenv("PGHOST") + ":" + System.getenv("PGPORT");
        String url = "jdbc:postgresql://" + address + "/postgres";
        Properties properties = new Properties();
        for (int i = 1; i < arguments.length; i++) {
            if (arguments[i].startsWith("?")) {
                url += arguments[i];
            } else {
                String[] setting = arguments[i].split("=", 2);
                properties.setProperty(setting[0], setting[1]);
            }
        }
        int pools = Integer.parseInt(System.getenv("POOLS"));
        Target[] targets = new Target[Integer.parseInt(System.getenv("WRITERS"))];
        for (int i = 0; i < targets.length; i++) {
            int writer = i;
            if (arguments[0].equals("pgjdbc")) {
                targets[writer] = new Session(url);
            } else if (writer < pools) {
                targets[writer] = createPool(url, properties);
            } else {
                targets[writer] = targets[writer % pools];
            }
            new Thread(() -> write(targets[writer], writer)).start();
        }
    }
}
