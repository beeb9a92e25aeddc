"""Find uses of Vault that will not work: missing blocks, and what the built-in mode cannot serve."""

import re
from collections.abc import Iterator, Sequence
from typing import TYPE_CHECKING
from urllib.parse import unquote

from nomadpy.jobspec import vault_paths
from nomadpy.jobspec.findings.blocks import Block, Fields, Lines, quoted
from nomadpy.jobspec.findings.cluster import Cluster
from nomadpy.jobspec.findings.variables import unreadable

if TYPE_CHECKING:
    from nomadpy.jobspec.template.check import TemplateCheck

_TOKEN = re.compile(r"""(?:\b(?:env|mustEnv) +["`]|\$\{?)(VAULT_TOKEN)\b""")
_WRITE = re.compile(r"(?<![\w-])vault (?:kv (?:put|patch|delete)|write|token create)(?= )")
_OWN_ADDRESS = re.compile(r"""\bVAULT_ADDR *= *["']?https?://""")
_VERSION_1_FIELD = re.compile(r"\.Data\.(?!data\b|metadata\b)\w")
_NO_BLOCK = "but the task has no vault block; add `vault {}`"
_MAX_MOUNT_DEPTH = 3


class VaultFindings:
    """The Vault checks for one job."""

    def __init__(self, blocks: Sequence[Block], cluster: Cluster) -> None:
        self._cluster = cluster
        self._tasks = {
            (block.group, block.task): block.fields for block in blocks if block.kind == "task"
        }

    def in_block(self, block: Block, lines: Lines | None = None) -> Iterator[str]:
        """Return a block's findings with their locations. lines: at least its strings that mention Vault."""
        if (block.group, block.task) not in self._tasks:
            return
        if block.kind == "task" and (vault := self._vault_of(block)) is not None:
            yield from map(block.finding, self._in_vault_block(vault))
        if block.kind == "secret" and block.text("Provider") == "vault":
            yield from map(block.finding, self._in_secret_block(block))
        for line, text in block.lines() if lines is None else lines:
            if "vault" in text.lower() and (message := self._in_text(block, text)):
                yield block.finding(message, line)
                return

    def in_template(self, template: Block, checked: TemplateCheck) -> Iterator[str]:
        """Return a template's findings with their locations."""
        vault, text = self._source_of(template), template.text("EmbeddedTmpl")
        if not checked.secrets:
            return
        if vault is None:
            first = checked.secrets[0]
            yield template.finding(
                f"function {first.function!r} reads Vault, {_NO_BLOCK}", first.line
            )
            return
        expects_version_1 = bool(_VERSION_1_FIELD.search(text)) and ".Data.data" not in text
        for call in checked.secrets:
            if call.is_write or call.function == "pkiCert":
                messages = self._needs_vault(vault, call.path or call.function)
            elif call.function == "secret" and call.path:
                messages = self._in_read(template, vault, call.path, expects_version_1)
            else:
                continue
            yield from (template.finding(message, call.line) for message in messages)

    def _in_vault_block(self, vault: Fields) -> Iterator[str]:
        if self._has(vault, "accessible") is False:
            yield (
                f"vault cluster {quoted(vault.get('Cluster') or 'default')} is not configured on any node, so the group "
                "cannot be placed; in the clients' vault block, set enabled = true and an address, or builtin = true"
            )
        is_builtin = self._is_builtin(vault)
        if is_builtin and vault.get("Namespace"):
            yield "vault namespace has no effect: built-in secrets are read from the job's own namespace"

    def _in_secret_block(self, secret: Block) -> Iterator[str]:
        vault, path = self._source_of(secret), secret.text("Path").strip("/")
        engine = (secret.fields.get("Config") or {}).get("engine") or "kv"
        if engine not in vault_paths.ENGINES:
            yield f'engine {quoted(str(engine))} is not supported, so the task will fail to start; use "kv" or "kv_v2"'
        if vault is None:
            yield f'the secret has provider "vault", {_NO_BLOCK}'
        elif path and "${" not in path:
            yield from self._in_read(secret, vault, path, expects_version_1=False)

    def _in_text(self, block: Block, text: str) -> str:
        vault, token = self._vault_of(block), _TOKEN.search(text)
        own = vault_paths.own_variables(self._tasks[block.group, block.task].get("Env"))
        if "VAULT_TOKEN" in own:
            return ""
        if vault is None:
            return f'"VAULT_TOKEN" is used, {_NO_BLOCK}' if token else ""
        if not self._is_builtin(vault):
            return ""
        if text in own or _OWN_ADDRESS.search(text):
            return (
                "the task sets its own VAULT_ADDR, so it must also bring a token for that Vault; "
                "remove it to get the address and token of the built-in Vault"
            )
        if not own and (write := _WRITE.search(text)):
            return f"{quoted(write[0])} requires a real Vault, because the built-in API only reads KV secrets"
        return ""

    def _in_read(
        self, block: Block, vault: Fields, path: str, expects_version_1: bool
    ) -> Iterator[str]:
        path, _, query = path.partition("?")
        if query not in ("", "version=0"):
            yield from self._needs_vault(vault, f"{path}?{query}")
            return
        location = vault_paths.builtin_path(unquote(path), self._versions(vault, path))
        if vault_paths.is_other_engine(path) and not self._cluster.variable_exists(
            "", location.variable
        ):
            yield from self._needs_vault(vault, path)
        elif self._is_builtin(vault):
            if expects_version_1 and location.endpoint == "data":
                yield (
                    f"{quoted(path)} is in a KV version 2 mount, whose values are in .Data.data; use that, or add "
                    f"mount {quoted(location.mount)} {{ version = 1 }} to the clients' vault block"
                )
            if message := unreadable(block, "", location.variable, self._cluster):
                yield f"secret {quoted(path)}: {message}"

    def _needs_vault(self, vault: Fields, subject: str) -> Iterator[str]:
        """A real Vault counts as missing until a node is known to have one."""
        if not self._has(vault, "external"):
            yield (
                f"{quoted(subject)} requires a real Vault, because the built-in mode only reads current KV secrets; "
                "set enabled = true and an address in the clients' vault block"
            )

    def _versions(self, vault: Fields, path: str) -> dict[str, int]:
        """The configured mounts that may hold a path."""
        if not self._is_builtin(vault):
            return {}
        segments = path.split("/")[:_MAX_MOUNT_DEPTH]
        mounts = ["/".join(segments[: count + 1]) for count in range(len(segments))]
        return {m: v for m in mounts for v in (2, 1) if self._has(vault, f"kv_v{v}.{m}")}

    def _is_builtin(self, vault: Fields) -> bool:
        return bool(self._has(vault, "builtin")) and not self._has(vault, "external")

    def _has(self, vault: Fields, name: str) -> bool | None:
        return self._cluster.has("attr", vault_paths.attribute(vault.get("Cluster") or "", name))

    def _source_of(self, block: Block) -> Fields | None:
        """Built-in secrets can be read without a `vault` block."""
        vault = self._vault_of(block)
        return {} if vault is None and self._is_builtin({}) else vault

    def _vault_of(self, block: Block) -> Fields | None:
        vault: Fields | None = self._tasks.get((block.group, block.task), {}).get("Vault")
        return vault
