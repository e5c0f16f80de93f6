# Three nodes on one machine:
#
#     docker compose --file deploy/docker/compose.yaml up --build --detach --wait
#     docker compose --file deploy/docker/compose.yaml exec node1 penstock cluster status
#
# The console is at http://localhost:8481.
# Programs in other containers of the network `penstock` connect to node1:9091. So do those on the machine itself, if its
# /etc/hosts has the line `127.0.0.1 node1 node2 node3`.
name: penstock

x-node: &node
  image: penstock
  pull_policy: never # the service `format` builds it. Several builds of one tag collide
  networks: [penstock]
  depends_on:
    format:
      condition: service_completed_successfully
  restart: unless-stopped
  stop_grace_period: 30s
  cap_drop: [ALL]
  security_opt: ["no-new-privileges:true"]
  healthcheck:
    test: [CMD, python, /opt/penstock/container.py, health, /health/ready]
    interval: 10s
    timeout: 10s
    start_period: 60s

x-environment: &environment
  PENSTOCK_BOOTSTRAP: node1:9091,node2:9092,node3:9093

services:
  # Formats empty disks: for a new cluster if all are empty, and otherwise to be filled from the other nodes.
  format:
    image: penstock
    pull_policy: build # never an image of that name from a registry
    build:
      context: ../..
      dockerfile: deploy/docker/Dockerfile
    user: root # the volumes belong to root until they are formatted
    network_mode: none
    volumes:
      - node1:/disks/1
      - node2:/disks/2
      - node3:/disks/3
    command:
      - sh
      - -euc
      - |
        how=--new-cluster
        for node in 1 2 3; do if [ -e /disks/$$node/raft ]; then how=--join; fi; done
        for node in 1 2 3; do
          if [ ! -e /disks/$$node/raft ]; then
            penstockd format --data-dir /disks/$$node --node-id $$node --cluster-id compose $$how
            chown -R penstock:penstock /disks/$$node
          fi
        done

  node1:
    <<: *node
    environment: {<<: *environment, PENSTOCK_NODE_ID: "1"}
    ports: ["127.0.0.1:9091:9091", "127.0.0.1:9191:9191", "127.0.0.1:8081:8081", "127.0.0.1:9461:9461", "127.0.0.1:8481:8481"]
    volumes:
      - node1:/var/lib/penstock
      - ./node.toml:/etc/penstock/node.toml:ro

  node2:
    <<: *node
    environment: {<<: *environment, PENSTOCK_NODE_ID: "2"}
    ports: ["127.0.0.1:9092:9092", "127.0.0.1:9192:9192", "127.0.0.1:8082:8082", "127.0.0.1:9462:9462", "127.0.0.1:8482:8482"]
    volumes:
      - node2:/var/lib/penstock
      - ./node.toml:/etc/penstock/node.toml:ro

  node3:
    <<: *node
    environment: {<<: *environment, PENSTOCK_NODE_ID: "3"}
    ports: ["127.0.0.1:9093:9093", "127.0.0.1:9193:9193", "127.0.0.1:8083:8083", "127.0.0.1:9463:9463", "127.0.0.1:8483:8483"]
    volumes:
      - node3:/var/lib/penstock
      - ./node.toml:/etc/penstock/node.toml:ro

networks:
  penstock:

volumes:
  node1:
  node2:
  node3:
