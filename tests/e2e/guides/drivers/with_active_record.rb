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
  model.find_by(value: value) # Rails prepares only the SELECT.
  model.create!(value: value)
end

def transact(model, value)
  model.transaction do
    statement = model.sanitize_sql([ENV["COUNT_ATTEMPT"].sub("$1", "?"), value])
    2.times { insert(model, value) } if model.connection.select_value(statement) == 1
  end
end

# Calls the block, and returns whether it has succeeded.
def call(model, value, &block)
  # Rails takes a connection from the pool for each request.
  model.connection_pool.with_connection(&block)
  print "confirmed #{value}\n"
  true
rescue ActiveRecord::ActiveRecordError, PG::Error => error
  print "failed #{value} #{error}\n"
  read_only = error.cause.is_a?(PG::ReadOnlySqlTransaction)
  model.connection_pool.disconnect! if read_only && ENV["PGPORT"] != "6432"
  false
end

ENV["WRITERS"].to_i.times do |writer|
  Thread.new do
    model = models[writer % models.size]
    (0..).each do |number|
      value = "#{writer}-#{number}"
      if writer < ENV["STATEMENT_WRITERS"].to_i
        call(model, value) { insert(model, value) }
      else
        sleep 1 until call(model, value) { transact(model, value) }
      end
      sleep 1
    end
  end
end
sleep
