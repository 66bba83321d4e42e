# `images/build undb-example` builds this image. Its context is the root of the repository, which has the SDK.
FROM golang:1.27-bookworm AS build
COPY router/sdk-go /source/router/sdk-go
COPY examples/clients/go /source/examples/clients/go
RUN CGO_ENABLED=0 go build -C /source/examples/clients/go -o /visits ./visits

FROM scratch
COPY --from=build /visits /
USER 65532:65532
ENTRYPOINT ["/visits"]
