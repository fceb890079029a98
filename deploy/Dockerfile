# syntax=docker/dockerfile:1
# From the root of the repository: docker build -f deploy/Dockerfile -t watertable .

FROM rust:1.100-bookworm AS build
WORKDIR /source
COPY . .
RUN --mount=type=cache,target=/usr/local/cargo/registry --mount=type=cache,target=/source/target \
    cargo build --release --locked -p watertable --bin watertable \
    && strip --strip-debug -o /watertable target/release/watertable

FROM debian:bookworm-slim
# The certificates are for triggers and key services with HTTPS, and curl is for the health check.
RUN apt-get update && apt-get install --yes --no-install-recommends ca-certificates curl && rm -rf /var/lib/apt/lists/*
RUN useradd --system --uid 10001 --home-dir /var/lib/watertable --create-home watertable
COPY --from=build /watertable /usr/local/bin/watertable
USER watertable
VOLUME /var/lib/watertable
EXPOSE 8000
# A node is healthy if it is ready, with TLS or without. Its certificate need not name this address.
HEALTHCHECK --interval=10s --timeout=5s --start-period=15s \
    CMD curl --fail --silent --noproxy '*' http://127.0.0.1:8000/ready \
    || curl --fail --silent --noproxy '*' --insecure https://127.0.0.1:8000/ready
ENTRYPOINT ["watertable"]
CMD ["serve", "--listen", "0.0.0.0:8000", "--data", "/var/lib/watertable"]
