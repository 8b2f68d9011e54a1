# Allows io_uring for the nodes of compose.yaml. In this directory:
#
#   docker compose -f compose.yaml -f compose.io-uring.yaml up

x-io-uring: &io-uring
  security_opt: ["seccomp=./seccomp.json"]
  ulimits: { memlock: -1 }
  # A node that cannot use io_uring after all fails to start, instead of falling back to epoll.
  environment: { IO_BACKEND: io_uring }

services: { kv1: *io-uring, kv2: *io-uring, kv3: *io-uring }
