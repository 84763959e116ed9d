FROM rust:1.100-trixie AS build
WORKDIR /source
COPY . .
RUN cargo build --release --locked -p ramkeep --features s3

FROM debian:trixie-slim
# S3 and `resp copy` verify their servers with the system's authorities.
RUN apt-get update \
    && apt-get install --yes --no-install-recommends ca-certificates \
    && rm -rf /var/lib/apt/lists/*
RUN useradd --system --uid 10001 --home-dir /var/lib/ramkeep ramkeep \
    && install -d -o ramkeep -g ramkeep -m 700 /var/lib/ramkeep /etc/ramkeep
COPY --from=build /source/target/release/ramkeep /usr/bin/ramkeep
COPY packaging/ramkeep-laptop /usr/bin/
USER 10001
WORKDIR /var/lib/ramkeep
ENTRYPOINT ["ramkeep"]
CMD ["help"]
