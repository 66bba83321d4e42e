# `images/build --docker` builds the targets undb and undb-operator under the names that the chart expects.
# Each image has a static binary, root certificates and a non-root user.

FROM rust:1.100-bookworm AS build
ARG PROFILE=release
# The build context has no .git, so `images/build` passes the commit.
ARG UNDB_COMMIT
WORKDIR /source
COPY . .
RUN --mount=type=cache,target=/usr/local/cargo/registry --mount=type=cache,target=/source/target \
    images/program "$PROFILE" undb /undb && images/program "$PROFILE" undb-operator /undb-operator
RUN mkdir -p /base/etc/ssl/certs && mkdir -m 1777 /base/tmp /base/data && \
    echo 'undb:x:65532:65532::/:/none' >/base/etc/passwd && \
    echo 'hosts: files dns' >/base/etc/nsswitch.conf && \
    cp /etc/ssl/certs/ca-certificates.crt /base/etc/ssl/certs/

FROM scratch AS base
COPY --from=build /base/ /
USER 65532:65532

FROM base AS undb-operator
COPY --from=build /undb-operator /
ENTRYPOINT ["/undb-operator"]

FROM base AS undb
COPY --from=build /undb /
ENTRYPOINT ["/undb"]
