# syntax=docker/dockerfile:1
# From the root of the repository: docker build -f deploy/Dockerfile -t watertable .

FROM rust:1-bookworm AS build
WORKDIR /source
COPY . .
RUN --mount=type=cache,target=/usr/local/cargo/registry --mount=type=cache,target=/source/target \
    cargo build --profile production --locked --bin watertable \
    && strip --strip-debug -o /watertable target/production/watertable

FROM debian:bookworm-slim
RUN useradd --system --uid 10001 --home-dir /var/lib/watertable --create-home watertable
COPY --from=build /watertable /usr/local/bin/watertable
USER watertable
VOLUME /var/lib/watertable
EXPOSE 8000
# A node is healthy if it answers. `watertable cluster status` shows the health of the cluster.
HEALTHCHECK --interval=10s --timeout=5s --start-period=15s \
    CMD ["watertable", "table", "list", "--timeout", "3s"]
ENTRYPOINT ["watertable"]
CMD ["serve", "--listen", "0.0.0.0:8000", "--data", "/var/lib/watertable"]
