# Writes through ActiveRecord. ../test_drivers.py describes the environment.
require "active_record"

$stdout.sync = true
libpq = ENV["LIBPQ"].split.to_h { |parameter| parameter.split("=") }
ActiveRecord::Base.establish_connection(
  libpq.merge("adapter" => "postgresql", "host" => ENV["PRIMARY"], "username" => "postgres",
              "database" => "postgres")
)
pool = ActiveRecord::Base.connection_pool
loop do
  begin
    # Rails takes a connection from the pool for each request.
    pool.with_connection { |connection| connection.execute(ENV["STATEMENT"]) }
  rescue ActiveRecord::ActiveRecordError, PG::Error => error
    puts error
    pool.disconnect! if error.cause.is_a?(PG::ReadOnlySqlTransaction)
  end
  sleep 0.2
end
