# Adds the functions of a template to the cluster of compose.yaml, which must have been built.
#
#   export FUNCTIONS=/path/to/project WATERTABLE_FUNCTION_SECRET=$(openssl rand -hex 32)
#   export WATERTABLE_FUNCTION_KEY=$(docker compose -f deploy/compose.yaml run --rm client key create functions --quiet)
#   docker compose -f deploy/compose.yaml -f deploy/compose.functions.yaml up --build --detach functions
#
# For Node.js, set FUNCTIONS_BASE=node:26-slim, too.

services:
  functions:
    build:
      context: ${FUNCTIONS:?set it to the folder with template.yaml}
      dockerfile: ${PWD}/deploy/functions.Dockerfile
      args:
        BASE: ${FUNCTIONS_BASE:-python:3-slim}
    command: template.yaml --listen 0.0.0.0:9000 --advertise http://functions:9000
    environment:
      WATERTABLE_ENDPOINT: http://node1:8000,http://node2:8000,http://node3:8000
      WATERTABLE_ACCESS_KEY: ${WATERTABLE_ACCESS_KEY:?set it as the top of compose.yaml shows}
      WATERTABLE_FUNCTION_KEY: ${WATERTABLE_FUNCTION_KEY:?set it as the top of this file shows}
      WATERTABLE_FUNCTION_SECRET: ${WATERTABLE_FUNCTION_SECRET:?set it as the top of this file shows}
    restart: unless-stopped
    # It reaps the processes that handlers leave behind.
    init: true
    # Calls under way are finished, and one may take 15 minutes.
    stop_grace_period: 16m
