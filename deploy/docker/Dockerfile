# BUILDAH_FORMAT=docker docker build -f deploy/docker/Dockerfile -t kvstore:0.19.0 .
#
# Tried with podman 4.3 and runc, on a base image made by debootstrap; try.sh builds it and runs a cluster of it.
FROM rust:1-slim-bookworm AS build
# The build script of glommio runs git, although it needs nothing from it, and the slim image has none.
# The script for the notices needs perl.
RUN apt-get update && apt-get install -y --no-install-recommends git perl && rm -rf /var/lib/apt/lists/*
WORKDIR /src
COPY . .
RUN program=$(deploy/static.sh) && cp "$program" /kvstore && deploy/static-notices.sh /notices && mkdir /data

FROM scratch
COPY --from=build /kvstore /kvstore
COPY --from=build /notices /usr/share/doc/kvstore
# A new volume takes its owner from here.
COPY --from=build --chown=10001:10001 /data /data
USER 10001:10001
WORKDIR /data
VOLUME /data
# Requests from outside the container arrive at 0.0.0.0. Listening there needs KVSTORE_INSECURE_NO_AUTH=true, or
# tokens and TLS_MODE, a choice that is left to whoever runs the image.
ENV KVSTORE_DIR=/data/node NET_LISTEN=0.0.0.0
EXPOSE 8081
# -ready: a peer that is down must not make this one unhealthy, as long as a quorum is left.
# A large node reads its indexes for minutes before it serves. podman ignores failures for the whole start period.
HEALTHCHECK --interval=10s --timeout=5s --start-period=5m CMD ["/kvstore", "status", "-q", "-ready"]
STOPSIGNAL SIGTERM
ENTRYPOINT ["/kvstore"]
