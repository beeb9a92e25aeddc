"""The choices that a host is set up with."""

from typing import NamedTuple


class HostSettings(NamedTuple):
    """The flags of `cluster init` and `cluster join` on the host. Empty values get their defaults there."""

    server: bool = False
    client: bool = False
    advertise: str = ""
    public_address: str = ""
    bind: str = ""
    node: str = ""
    dc: str = ""
    region: str = ""
    raw_exec: bool | None = None
    adopt: str = ""
    config_dir: str = ""
    data_dir: str = ""

    @property
    def runs_jobs(self) -> bool:
        """Whether the host gets the client role."""
        return self.client or not self.server

    @property
    def flags(self) -> list[str]:
        """The arguments for the host's command."""
        return [
            f"-{name.replace('_', '-')}={'true' if value is True else value}"
            for name, value in self._asdict().items()
            if value
        ]
