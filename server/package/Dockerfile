# Build from the top of the source tree; see docs/how-to/container.md:
#   docker build -f server/package/Dockerfile -t proconsul .

# Any Debian 12 or 13 image.
ARG BASE=docker.io/library/debian:13-slim
# Only the target `discover` needs this image.
ARG GO_BASE=docker.io/library/golang:1.27

FROM ${BASE} AS build
COPY server/package/debian.sh /
RUN . /debian.sh && install_packages /tmp/apt.log $(build_packages) ca-certificates
COPY . /src
WORKDIR /src
ARG BUILD_TYPE=Release
# These options make the program smaller without changing its code. It never unwinds its own stack,
# and runs only with the C library of this base.
RUN CFLAGS="-ffunction-sections -fdata-sections -fmerge-constants -fno-plt \
        -fno-asynchronous-unwind-tables -fno-unwind-tables" \
    LDFLAGS=-Wl,--gc-sections,-z,pack-relative-relocs \
    cmake -S . -B /build -G Ninja -DCMAKE_BUILD_TYPE="$BUILD_TYPE" -DPROCONSUL_TESTS=OFF && \
    cmake --build /build --target proconsul
# Library packages have different names in each Debian release, so ask dpkg which ones the program
# uses. Only the CA bundle is taken from ca-certificates, which depends on the openssl program.
RUN install -D -s /build/proconsul /out/usr/bin/proconsul && \
    ln -s proconsul /out/usr/bin/consul && \
    install -D server/package/docker-entrypoint.sh /out/usr/local/bin/docker-entrypoint.sh && \
    install -D -m 644 /etc/ssl/certs/ca-certificates.crt \
        /out/etc/ssl/certs/ca-certificates.crt && \
    mkdir -p /out/usr/lib/ssl && \
    ln -s /etc/ssl/certs/ca-certificates.crt /out/usr/lib/ssl/cert.pem && \
    mkdir -p /out/usr/share/doc/proconsul /out/usr/share/proconsul && \
    cat server/package/copyright $(find /usr/share/doc -path '*/node-llhttp/copyright') \
        >/out/usr/share/doc/proconsul/copyright && \
    dpkg -S $(objdump -p /build/proconsul | awk '$1 == "NEEDED" { print "*/" $2 }') | \
        cut -d: -f1 | sort -u >/out/usr/share/proconsul/libraries

FROM ${BASE} AS program
LABEL org.opencontainers.image.title="Proconsul" \
      org.opencontainers.image.description="Lock manager and service registry for PostgreSQL"
COPY --from=build /out/ /
# dpkg's lists of symbols are needed only for building packages. The program uses neither OpenSSL's
# engines nor its legacy algorithms. Compose files for Consul often check health with curl.
# The user has the same ids as in Consul's image, so that existing volumes stay accessible.
RUN apt-get update -q && \
    DEBIAN_FRONTEND=noninteractive apt-get install -q -y --no-install-recommends --no-upgrade \
        -o 'DPkg::Options::=--path-exclude=/usr/share/doc/*' \
        -o 'DPkg::Options::=--path-include=/usr/share/doc/*/copyright' \
        -o 'DPkg::Options::=--path-exclude=/usr/lib/*/engines-3/*' \
        -o 'DPkg::Options::=--path-exclude=/usr/lib/*/ossl-modules/*' \
        $(cat /usr/share/proconsul/libraries) curl && \
    apt-get clean && \
    rm -rf /var/lib/apt/lists/* /var/lib/dpkg/*-old /var/cache/debconf/*-old \
        /var/lib/dpkg/info/*.symbols /var/log/dpkg.log /var/log/apt/* /var/cache/ldconfig/* && \
    groupadd --non-unique --gid 1000 consul && \
    useradd --system --non-unique --uid 100 --gid consul --home-dir /consul consul && \
    install -d -o consul -g consul /consul /consul/data /consul/config && \
    consul version

VOLUME /consul/data
EXPOSE 8300 8301 8301/udp 8302 8302/udp 8500 8600 8600/udp
# There is no USER line. The entry point needs root to take over bind mounts, and then runs
# Proconsul as the user consul.
ENTRYPOINT ["docker-entrypoint.sh"]
CMD ["agent", "-dev", "-client", "0.0.0.0"]

# The database hosts and the application of compose-site/compose.yaml.
FROM program AS site
RUN mkdir -p /etc/postgresql-common/createcluster.d && \
    echo 'create_main_cluster = false' >/etc/postgresql-common/createcluster.d/patroni.conf && \
    apt-get update -q && \
    DEBIAN_FRONTEND=noninteractive apt-get install -q -y --no-install-recommends \
        patroni python3-consul postgresql && \
    apt-get clean && \
    rm -rf /var/lib/apt/lists/*
COPY server/package/compose-site/start.sh /usr/local/bin/
ENTRYPOINT ["start.sh"]

FROM ${GO_BASE} AS build-discover
COPY server/package/copyright /src/
COPY server/package/discover /src/discover
RUN sh /src/discover/build.sh /out

# The image with cloud auto-join; see docs/how-to/cloud.md.
FROM program AS discover
COPY --from=build-discover /out/ /

# The last stage is the default.
FROM program
