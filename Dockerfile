# Without the plugin buildx, Docker does not set BUILDPLATFORM.
FROM --platform=${BUILDPLATFORM:-linux} golang:1.27 AS build
ARG TARGETOS TARGETARCH VERSION
WORKDIR /src
COPY go.mod go.sum ./
RUN go mod download
COPY . .
RUN CGO_ENABLED=0 GOOS=$TARGETOS GOARCH=$TARGETARCH go build -trimpath \
	-ldflags="-s -w ${VERSION:+-X github.com/permitd/permitd/server/command.Version=$VERSION}" -o /out/permitd .
RUN mkdir -p /out/data /out/licenses && cp LICENSE /out/licenses/ && \
	CGO_ENABLED=0 GOOS=$TARGETOS GOARCH=$TARGETARCH sh deploy/notices.sh >/out/licenses/THIRD_PARTY_NOTICES.txt
# Go's own time zone rules are older than Debian's. A copy of Debian's zone files would lack old names such as Canada/Pacific.
RUN /usr/sbin/zic -b fat -d /out/zoneinfo /usr/share/zoneinfo/tzdata.zi

FROM scratch
COPY --from=build /etc/ssl/certs/ca-certificates.crt /etc/ssl/certs/
COPY --from=build /out/zoneinfo /usr/share/zoneinfo
COPY --from=build /out/permitd /permitd
COPY --from=build /out/licenses /licenses
COPY --from=build --chown=65532:65532 /out/data /data
USER 65532:65532
WORKDIR /data
# The final / lets `docker exec` find permitd. The usual folders are for images that build on this one.
ENV PATH=/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin:/
# Policies are compiled to files that only this process may write; nothing else is written outside the data.
ENV TMPDIR=/data
# Beyond this container, so it wants --tokens FILE, or --insecure. For another port, set this variable: the health check cannot see --listen.
ENV PERMITD_LISTEN=:7707
VOLUME /data
EXPOSE 7707
# Docker Swarm restarts what fails this check. So it fails if the server hangs, but not in an outage of Redis, when a
# restart would cost the server its memory of the leases.
# Six retries outlast a reconnect storm, in which a check over TLS queues with the handshakes of clients.
HEALTHCHECK --interval=10s --timeout=6s --retries=6 --start-period=10s CMD ["/permitd", "health", "--live"]
ENTRYPOINT ["/permitd"]
