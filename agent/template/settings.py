"""Client settings for templates."""

import msgspec

from nomadpy.agent.alloc_dir.private_paths import PrivatePaths


class Wait(msgspec.Struct, frozen=True, kw_only=True):
    """The quiet period before a changed template is written: at least least_s and at most most_s."""

    least_s: float = 5.0
    most_s: float = 240.0


class TemplateSettings(msgspec.Struct, frozen=True, kw_only=True):
    """See the `client` block in docs/reference/configuration.md.

    wait: the default for templates that do not set one. bounds: the range that a template may request, or None for
    any. denied: disabled functions. host_files: whether `file` can read outside the task's directories. query_s:
    the blocking query wait time. retry_s, retry_most_s: backoff after failed reads. private: never read, even with
    host_files. vault_poll_s: the interval between reads of a Vault secret without a lease.
    """

    wait: Wait = Wait()
    bounds: Wait | None = None
    denied: tuple[str, ...] = ("executeTemplate", "plugin", "writeToFile")
    host_files: bool = False
    private: PrivatePaths = PrivatePaths()
    query_s: float = 300.0
    retry_s: float = 0.25
    retry_most_s: float = 60.0
    vault_poll_s: float = 300.0
    use_client_consul_token: bool = False
