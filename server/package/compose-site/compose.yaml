# A small site for trying Proconsul; see docs/how-to/container.md. Its agents have no access
# control, and it publishes no port.

x-server: &server
  image: proconsul
  command: >-
    agent -server -bootstrap-expect 3
    -retry-join server1 -retry-join server2 -retry-join server3
  # This restarts only a process that has exited.
  restart: unless-stopped
  # The check passes only while there is a leader and this server votes. An election needs most
  # servers, so never let the check restart a server, or let a server wait for it with depends_on.
  healthcheck:
    test: consul operator raft list-peers | grep -Ff /consul/data/node-id | grep -q ' true '
    interval: 10s
    timeout: 10s

x-database: &database
  image: proconsul-site
  command: database
  restart: unless-stopped
  # Patroni needs time to stop PostgreSQL and to release the lock.
  stop_grace_period: 60s

# Each agent needs a fixed host name, which is its node's name, and a volume for its node ID.
# Only one service builds each image.
services:
  server1:
    <<: *server
    build: {context: ../../.., dockerfile: server/package/Dockerfile}
    hostname: server1
    volumes: ["server1:/consul/data"]
  server2:
    <<: *server
    hostname: server2
    volumes: ["server2:/consul/data"]
  server3:
    <<: *server
    hostname: server3
    volumes: ["server3:/consul/data"]
  db1:
    <<: *database
    build: {context: ../../.., dockerfile: server/package/Dockerfile, target: site}
    hostname: db1
    volumes: ["db1-agent:/consul/data", "db1-data:/var/lib/postgresql", "site:/site"]
  db2:
    <<: *database
    hostname: db2
    volumes: ["db2-agent:/consul/data", "db2-data:/var/lib/postgresql", "site:/site"]
  db3:
    <<: *database
    hostname: db3
    volumes: ["db3-agent:/consul/data", "db3-data:/var/lib/postgresql", "site:/site"]
  app:
    image: proconsul-site
    command: application
    restart: unless-stopped
    hostname: app
    volumes: ["app-agent:/consul/data", "site:/site"]

volumes:
  site:
  server1:
  server2:
  server3:
  db1-data:
  db2-data:
  db3-data:
  db1-agent:
  db2-agent:
  db3-agent:
  app-agent:
