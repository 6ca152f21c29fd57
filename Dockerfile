# Evergate's container image, for those who cannot run helm/build-image, which needs Debian:
#
#   docker build --tag evergate:0.3.0-dev .
#
# NEVER BUILT: no container engine and no base image was available where this was written. It
# follows the image of `helm/build-image --variant debian`, which is tested.

FROM rust:1.100-bookworm AS build
WORKDIR /src
COPY . .
RUN cargo build --release --locked --package evergate --package evergated --package evergate-kubernetes \
    && strip target/release/evergate target/release/evergated target/release/evergate-kubernetes

FROM debian:bookworm-slim
COPY --from=build /src/target/release/evergate /src/target/release/evergated /src/target/release/evergate-kubernetes /usr/bin/
COPY LICENSE /usr/share/doc/evergate/
# The capabilities are set here because COPY does not keep them with every engine.
RUN apt-get update \
    && apt-get install --yes --no-install-recommends iproute2 libcap2-bin \
    && rm -rf /var/lib/apt/lists/* \
    && setcap cap_net_admin,cap_net_raw,cap_net_bind_service=ep /usr/bin/evergate \
    && setcap cap_net_admin,cap_net_raw,cap_net_bind_service=ep /usr/bin/evergated \
    && groupadd --gid 65532 evergate \
    && useradd --uid 65532 --gid 65532 --home-dir /var/lib/evergate --shell /usr/sbin/nologin evergate \
    && install -d -o evergate -g evergate /var/lib/evergate /run/evergate
USER 65532:65532
ENTRYPOINT ["evergate"]
CMD ["run"]
