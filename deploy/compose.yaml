# Three nodes on one machine, to try out a cluster. In production, use three machines.
#
#   export WATERTABLE_CLUSTER_SECRET=$(openssl rand -hex 32) WATERTABLE_ACCESS_KEY=admin:$(openssl rand -hex 20)
#   docker compose -f deploy/compose.yaml up --build --detach
#   docker compose -f deploy/compose.yaml run --rm client cluster status
#   docker compose -f deploy/compose.yaml run --rm client table create airports --key iata:S --stream NEW_AND_OLD_IMAGES
#
# Keep the two variables, for example in deploy/.env: later commands need them.
#
# From the host, use http://127.0.0.1:8000 with that access key. That is a proxy, so any node
# may be stopped. The nodes' own addresses exist only inside this network, so run `watertable` there, as above.

name: watertable

x-node: &node
  image: watertable
  build:
    context: ..
    dockerfile: deploy/Dockerfile
  restart: unless-stopped
  environment:
    # The secret by which the nodes authenticate to each other.
    WATERTABLE_CLUSTER_SECRET: ${WATERTABLE_CLUSTER_SECRET:?set it as the top of this file shows}
    WATERTABLE_ACCESS_KEY: ${WATERTABLE_ACCESS_KEY:?set it as the top of this file shows}
  # A node finishes the calls of functions, and one may take 15 minutes.
  stop_grace_period: 16m

# All nodes have the same list to join. So node1 founds the cluster only if all are new, and rejoins if it loses its volume.
services:
  node1:
    <<: *node
    command: >-
      serve --listen 0.0.0.0:8000 --advertise node1:8000 --data /var/lib/watertable
      --join node1:8000,node2:8000,node3:8000
    volumes: ["node1:/var/lib/watertable"]
  node2:
    <<: *node
    command: >-
      serve --listen 0.0.0.0:8000 --advertise node2:8000 --data /var/lib/watertable
      --join node1:8000,node2:8000,node3:8000
    volumes: ["node2:/var/lib/watertable"]
  node3:
    <<: *node
    command: >-
      serve --listen 0.0.0.0:8000 --advertise node3:8000 --data /var/lib/watertable
      --join node1:8000,node2:8000,node3:8000
    volumes: ["node3:/var/lib/watertable"]

  proxy:
    <<: *node
    command: proxy --listen 0.0.0.0:8000 --endpoint node1:8000,node2:8000,node3:8000
    ports: ["127.0.0.1:8000:8000"]
  client:
    image: watertable
    profiles: ["client"]
    environment:
      WATERTABLE_ACCESS_KEY: ${WATERTABLE_ACCESS_KEY:?set it as the top of this file shows}
      WATERTABLE_ENDPOINT: http://node1:8000,http://node2:8000,http://node3:8000

volumes:
  node1:
  node2:
  node3:
