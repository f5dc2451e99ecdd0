# Writes through ActiveRecord. The arguments are lines of database.yml. ../test_drivers.py describes
# the environment and the output.
require "active_record"
require "yaml"

$stdout.sync = true
Thread.abort_on_exception = true
settings = ENV["LIBPQ"].split.to_h { |parameter| parameter.split("=") }
settings.merge!("adapter" => "postgresql", "database" => "postgres", "pool" => ENV["POOL_SIZE"])
ARGV.each { |line| settings.merge!(YAML.safe_load(line)) }

# Each model has a pool of its own.
models = Array.new(ENV["POOLS"].to_i) do |number|
  model = Object.const_set("Write#{number}", Class.new(ActiveRecord::Base))
  model.table_name = "writes"
  model.establish_connection(settings)
  model
end

def insert(model, value)
  # Rails takes a connection from the pool for each request. It prepares only the SELECT.
  model.connection_pool.with_connection do
    model.find_by(value: value)
    model.create!(value: value)
  end
  print "confirmed #{value}\n"
rescue ActiveRecord::ActiveRecordError, PG::Error => error
  print "failed #{value} #{error}\n"
  return if ENV["PGPORT"] == "6432"

  model.connection_pool.disconnect! if error.cause.is_a?(PG::ReadOnlySqlTransaction)
end

ENV["WRITERS"].to_i.times do |writer|
  Thread.new do
    (0..).each do |number|
      insert(models[writer % models.size], "#{writer}-#{number}")
      sleep 1
    end
  end
end
sleep
