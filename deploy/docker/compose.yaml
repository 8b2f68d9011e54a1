# Three nodes on one machine: BUILDAH_FORMAT=docker docker compose -f deploy/docker/compose.yaml up
#
# They share its cores and its disk, so this shows how a cluster behaves and not how fast it is. Where the engine's
# seccomp profile refuses io_uring, the nodes use epoll; compose.io-uring.yaml allows io_uring.

x-node: &node
  image: kvstore:0.19.0
  restart: on-failure
  stop_grace_period: 30s
  read_only: true
  cap_drop: [ALL]
  security_opt: ["no-new-privileges:true"]

x-settings: &settings
  KVSTORE_PEERS: kv1:8081,kv2:8081,kv3:8081
  # The secret is optional while clients need no token. With CLIENT_TOKEN, a node refuses to start without it.
  CLUSTER_SECRET: ${CLUSTER_SECRET:-}
  # The ports below can be reached from this machine only. To open them to others, set CLIENT_TOKEN, ADMIN_TOKEN
  # and TLS_MODE instead.
  KVSTORE_INSECURE_NO_AUTH: "true"

services:
  kv1:
    <<: *node
    # Only this service builds the image, because concurrent builds of one tag can fail.
    build: { context: ../.., dockerfile: deploy/docker/Dockerfile }
    environment: { <<: *settings, KVSTORE_ADVERTISE: "kv1:8081" }
    ports: ["127.0.0.1:8081:8081"]
    volumes: ["kv1:/data"]
  kv2:
    <<: *node
    pull_policy: never
    environment: { <<: *settings, KVSTORE_ADVERTISE: "kv2:8081" }
    ports: ["127.0.0.1:8082:8081"]
    volumes: ["kv2:/data"]
  kv3:
    <<: *node
    pull_policy: never
    environment: { <<: *settings, KVSTORE_ADVERTISE: "kv3:8081" }
    ports: ["127.0.0.1:8083:8081"]
    volumes: ["kv3:/data"]

# Their names begin with the project's. A `name` in this file would hide the data of existing installations.
volumes: { kv1: {}, kv2: {}, kv3: {} }
