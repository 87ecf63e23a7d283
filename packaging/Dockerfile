# `make packages` puts this file next to the tarball. There: docker build --tag rhumb .
ARG BASE=debian:12-slim
FROM ${BASE}
ADD rhumb-*-linux.tar.gz /
# Edges verify servers of other providers, and the engine downloads models.
RUN [ -e /etc/ssl/certs/ca-certificates.crt ] \
    || { apt-get update && apt-get install --yes --no-install-recommends ca-certificates && rm -r /var/lib/apt/lists/*; }
RUN useradd --uid 10001 --create-home --home-dir /data rhumb
USER 10001
WORKDIR /data
VOLUME /data
EXPOSE 7000 7001 7443 8443
ENTRYPOINT ["rhumb"]
