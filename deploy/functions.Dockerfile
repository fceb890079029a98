# syntax=docker/dockerfile:1
# An image for `watertable run`. Build the image `watertable` first, and then, from the folder with your code:
#   docker build -f deploy/functions.Dockerfile -t functions .
# For Node.js, add --build-arg BASE=node:26-slim.

ARG BASE=python:3-slim
FROM $BASE
COPY --from=watertable /usr/local/bin/watertable /usr/local/bin/watertable
WORKDIR /var/task
COPY . .
RUN if [ -f requirements.txt ]; then pip install --no-cache-dir --requirement requirements.txt; fi \
    && if [ -f package-lock.json ]; then npm ci --omit=dev; fi
USER 10001
EXPOSE 9000
ENTRYPOINT ["watertable", "run"]
