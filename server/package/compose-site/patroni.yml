# start.sh adds the member's name and addresses. The passwords are only for this example.
scope: shop
consul:
  host: 127.0.0.1:8500
  register_service: true
  service_check_interval: 2s
restapi:
  listen: 0.0.0.0:8008
  thread_pool_size: 64
bootstrap:
  dcs:
    ttl: 30
    loop_wait: 3
    retry_timeout: 10
    synchronous_mode: true
    postgresql:
      use_pg_rewind: true
      parameters: {wal_sender_timeout: 5s}
  initdb: [data-checksums, encoding: UTF8]
postgresql:
  listen: 0.0.0.0:5432
  data_dir: /var/lib/postgresql/data
  parameters: {unix_socket_directories: /tmp}
  pgpass: /tmp/pgpass
  authentication:
    superuser: {username: postgres, password: example}
    replication: {username: replicator, password: example}
  pg_hba:
    - host all all samenet scram-sha-256
    - host replication replicator samenet scram-sha-256
