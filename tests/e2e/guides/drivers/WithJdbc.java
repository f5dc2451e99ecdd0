import com.zaxxer.hikari.HikariConfig;
import com.zaxxer.hikari.HikariDataSource;
import java.sql.Connection;
import java.sql.DriverManager;
import java.sql.SQLException;
import java.sql.Statement;
import java.util.Properties;

/**
 * Writes through pgjdbc. The first argument is the end of the URL. Any further ones are properties
 * of HikariCP, which is not used without them. ../test_drivers.py describes the environment.
 */
class WithJdbc {
    interface Source {
        Connection open() throws SQLException;
    }

    static Source createSource(String[] arguments) {
        String url = "jdbc:postgresql://" + System.getenv("PRIMARY") + "/postgres" + arguments[0];
        if (arguments.length == 1) {
            return () -> DriverManager.getConnection(url, "postgres", "");
        }
        Properties properties = new Properties();
        properties.setProperty("jdbcUrl", url);
        properties.setProperty("username", "postgres");
        for (int i = 1; i < arguments.length; i++) {
            String[] setting = arguments[i].split("=", 2);
            properties.setProperty(setting[0], setting[1]);
        }
        return new HikariDataSource(new HikariConfig(properties))::getConnection;
    }

    public static void main(String[] arguments) throws InterruptedException {
        Source source = createSource(arguments);
        while (true) {
            try (Connection connection = source.open();
                    Statement statement = connection.createStatement()) {
                statement.execute(System.getenv("STATEMENT"));
            } catch (SQLException error) {
                System.out.println(error);
            }
            Thread.sleep(200);
        }
    }
}
