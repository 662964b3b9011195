# Three nodes of Quipu on one machine, for development and tests. docs/operate/compose.md explains this file.
# The nodes have no TLS and no users, so all ports are published on localhost only.
name: quipu

x-node: &node
  image: quipu
  # The image is built from packaging/Dockerfile. Never fetch one with this name from a registry.
  pull_policy: never
  command: ["serve"]
  restart: unless-stopped
  # A stopping node first hands its leaderships over, which may take 10 s.
  stop_grace_period: 30s
  healthcheck:
    test: ["CMD", "/quipu", "probe"]
    interval: 5s
    timeout: 5s
    start_period: 5m

x-environment: &environment
  QUIPU_PEERS: 1=node-1:7001,2=node-2:7001,3=node-3:7001
  QUIPU_SECURITY_INSECURE: "true"
  QUIPU_KAFKA_LISTEN: INSIDE://0.0.0.0:9092,OUTSIDE://0.0.0.0:19092
  # Other containers reach node 1 as node-1:9092, and programs on the host as 127.0.0.1:19091.
  QUIPU_KAFKA_ADVERTISE: INSIDE://node-{node}:9092,OUTSIDE://127.0.0.1:{node+19090}
  # For commands that you run in a container, such as `docker compose exec node-1 /quipu status`.
  QUIPU_BOOTSTRAP: node-1:7001,node-2:7001,node-3:7001

services:
  node-1:
    <<: *node
    environment:
      <<: *environment
      QUIPU_NODE_ID: "1"
    ports: ["127.0.0.1:19091:19092", "127.0.0.1:7101:7101"]
    volumes: ["node-1:/var/lib/quipu"]

  node-2:
    <<: *node
    environment:
      <<: *environment
      QUIPU_NODE_ID: "2"
    ports: ["127.0.0.1:19092:19092", "127.0.0.1:7102:7101"]
    volumes: ["node-2:/var/lib/quipu"]

  node-3:
    <<: *node
    environment:
      <<: *environment
      QUIPU_NODE_ID: "3"
    ports: ["127.0.0.1:19093:19092", "127.0.0.1:7103:7101"]
    volumes: ["node-3:/var/lib/quipu"]

volumes:
  node-1:
  node-2:
  node-3:
