"""Generate the configuration of Patroni and pgBackRest. Pure."""

from __future__ import annotations

from urllib.parse import urlsplit

from .local import DATA, Json, Settings

S3_CA_FILE = "/secrets/s3-ca.pem"
TLS_FILES = {"tls_certificate": "/secrets/server.pem", "tls_key": "/secrets/server-key.pem"}
_ANY_LAG_BYTES = 1 << 50
_ASYNC_LAG_BYTES = 1 << 20
"""Patroni's default."""


def replication_mode(settings: Settings) -> Json:
    """Return Patroni's settings for it. With fewer than three members, strict mode would tolerate no failure."""
    is_synchronous = settings["replication"] == "sync"
    return {
        "synchronous_mode": is_synchronous,
        "synchronous_mode_strict": is_synchronous and int(settings["members"]) >= 3,
        # Only the synchronous replica can take over, and it has every acknowledged commit. The WAL that it lacks, such
        # as that of an unfinished bulk load, must not prevent a failover.
        "maximum_lag_on_failover": _ANY_LAG_BYTES if is_synchronous else _ASYNC_LAG_BYTES,
    }


def patroni(settings: Settings, name: str, address: str, memory_mb: int, *, has_data: bool) -> Json:
    """Return patroni.yml. Patroni never creates a database: it adopts one, or clones the primary."""
    config: Json = {
        "scope": settings["id"],
        "name": name,
        "log": {"deduplicate_heartbeat_logs": True, "traceback_level": "DEBUG"},
        # Without checks, only its TTL ends a session, which is what Patroni's fencing assumes.
        "consul": {"host": "127.0.0.1:8500", "checks": []},
        "restapi": {
            "listen": "0.0.0.0:8008",
            "connect_address": f"{address}:8008",
            "authentication": {"username": "patroni", "password": settings["api_password"]},
        },
        "postgresql": {
            "listen": "0.0.0.0:5432",
            "connect_address": f"{address}:5432",
            "data_dir": str(DATA),
            "pgpass": "/secrets/pgpass",
            "use_unix_socket": True,
            "use_unix_socket_repl": True,
            "bin_name": {"pg_rewind": "marked_rewind"},
            "authentication": {
                "superuser": {"username": "postgres", "password": settings["postgres_password"]},
                "replication": {
                    "username": "replicator",
                    "password": settings["replicator_password"],
                },
            },
            "create_replica_methods": ["clone"],
            "clone": {"command": "python3 -m member clone"},
            "parameters": {
                "unix_socket_directories": "/tmp",
                "shared_buffers": f"{memory_mb // 4}MB",
                "effective_cache_size": f"{memory_mb * 3 // 4}MB",
                "archive_mode": "on",
                "archive_command": 'test ! -e "$PGBACKREST_CONFIG" || '
                f"pgbackrest --stanza={settings['id']} archive-push %p",
            },
        },
        "watchdog": {"mode": "off"},
    }
    if settings.get("tls_key"):
        config["postgresql"]["parameters"] |= {
            "ssl": "on",
            "ssl_cert_file": TLS_FILES["tls_certificate"],
            "ssl_key_file": TLS_FILES["tls_key"],
        }
    if has_data:
        shared = _SHARED | replication_mode(settings)
        config["bootstrap"] = {"dcs": shared, "method": "never", "never": {"command": "false"}}
    return config


# Initial values, which `patronictl edit-config` can change.
_SHARED: Json = {
    "ttl": 20,
    "loop_wait": 1,
    "retry_timeout": 7,
    "primary_start_timeout": 20,
    "failsafe_mode": True,
    "postgresql": {
        "use_pg_rewind": True,
        "remove_data_directory_on_rewind_failure": True,
        "pg_hba": [
            "local all all trust",
            "local replication all trust",
            "host all all all scram-sha-256",
            "host replication replicator all scram-sha-256",
        ],
        "parameters": {
            "archive_timeout": "60s",
            "max_slot_wal_keep_size": "4GB",
            # Commits that wait for a replica use up the connections, and repairing one needs some.
            "superuser_reserved_connections": 10,
            "wal_keep_size": "256MB",
            # Commits wait this long for a synchronous replica that has vanished.
            "wal_sender_timeout": "10s",
            "wal_receiver_timeout": "10s",
            "wal_retrieve_retry_interval": "500ms",
            "tcp_keepalives_idle": 60,
            "tcp_keepalives_interval": 10,
        },
    },
}
DEFAULT_PARAMETERS: Json = _SHARED["postgresql"]["parameters"]


def pgbackrest(settings: Settings) -> str:
    """Return pgbackrest.conf."""
    options = {
        "log-level-file": "off",
        "spool-path": "/tmp/spool",
        "compress-type": "zst",
        "start-fast": "y",
        "expire-auto": "n",
        "io-timeout": "20",
        "repo1-path": "/backups",
        "repo1-bundle": "y",
        "repo1-retention-full-type": "time",
        "repo1-retention-full": settings["retention_days"],
    }
    if (url := urlsplit(settings["backup"])).scheme == "s3":
        endpoint, region = settings["s3_endpoint"], settings["s3_region"]
        options |= {
            "repo1-type": "s3",
            "repo1-path": url.path.rstrip("/") or "/",
            "repo1-s3-bucket": url.netloc,
            "repo1-s3-endpoint": urlsplit(endpoint).netloc or f"s3.{region}.amazonaws.com",
            "repo1-s3-uri-style": "path" if endpoint or "." in url.netloc else "host",
            "repo1-s3-region": region,
            "repo1-s3-key": settings["s3_key"],
            "repo1-s3-key-secret": settings["s3_secret"],
        }
        if settings["s3_ca"]:
            options["repo1-storage-ca-file"] = S3_CA_FILE
    if passphrase := settings["backup_passphrase"]:
        options |= {"repo1-cipher-type": "aes-256-cbc", "repo1-cipher-pass": passphrase}
    shared = "".join(f"{key}={value}\n" for key, value in options.items())
    return f"[global]\n{shared}[{settings['id']}]\npg1-path={DATA}\npg1-socket-path=/tmp\n"
