# Any Debian 13 image. If it has a PostgreSQL server, that one is used.
ARG BASE=debian:trixie-slim
FROM $BASE
USER root
ARG PACKAGES=
RUN set -e; missing=; \
    for package in patroni python3-consul pgbackrest ca-certificates $PACKAGES; do \
        dpkg -s $package >/dev/null 2>&1 || missing="$missing $package"; \
    done; \
    ls /usr/lib/postgresql/*/bin/postgres >/dev/null 2>&1 || missing="$missing postgresql"; \
    if [ -n "$missing" ]; then \
        apt-get update; \
        DEBIAN_FRONTEND=noninteractive apt-get install -y --no-install-recommends $missing; \
    fi; \
    for package in locales tzdata-legacy "postgresql-$(ls -v /usr/lib/postgresql/*/bin/postgres | tail -n 1 | cut -d/ -f5)-pgvector"; do \
        dpkg -s $package >/dev/null 2>&1 && continue; \
        [ -n "$missing" ] || apt-get -o Acquire::Retries=0 update || true; missing=$package; \
        DEBIAN_FRONTEND=noninteractive apt-get install -y --no-install-recommends $package \
            || echo "Warning: building without $package, which is not available for this base image"; \
    done; \
    locale -a | grep -qx en_US.utf8 || [ ! -d /usr/share/i18n ] || localedef -i en_US -f UTF-8 en_US.UTF-8; \
    rm -rf /var/lib/apt/lists/* /var/lib/postgresql/*/main /etc/postgresql; \
    groupmod -g 5432 postgres; \
    usermod -u 5432 -d /tmp postgres; \
    ln -s "$(dirname "$(ls -v /usr/lib/postgresql/*/bin/postgres | tail -n 1)")" /opt/bin
COPY marked_rewind /usr/local/bin/
RUN chmod 755 /usr/local/bin/marked_rewind
COPY --chown=5432:5432 member/*.py /opt/member/
ENV PATH=/opt/bin:/usr/local/bin:/usr/bin:/bin PYTHONPATH=/opt LANG=C.UTF-8 PGHOST=/tmp PGUSER=postgres \
    PGBACKREST_CONFIG=/secrets/pgbackrest.conf PATRONICTL_CONFIG_FILE=/secrets/patroni.yml
USER 5432:5432
ENTRYPOINT ["python3", "-m", "member"]
CMD ["run"]
