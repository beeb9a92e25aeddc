"""The cluster's hosts, as maintenance commands and `doctor` see them."""

from nomadpy.models.base import Wire, always


class LeaderGap(Wire, frozen=True, kw_only=True):
    """A period in which a server was down or had no leader, in Unix nanoseconds."""

    start_ns: int
    end_ns: int
    is_reported: bool = False


class HostAgent(Wire, frozen=True, kw_only=True):
    """A client or server that has not been revoked, even if it was removed for being down."""

    id: str
    name: str
    role: str
    online: bool


class SettingDifference(Wire, frozen=True, kw_only=True):
    """A setting on which hosts should agree. Groups has the host names for each value, largest group first."""

    setting: str
    groups: list[list[str]]


class HostSurvey(Wire, frozen=True, kw_only=True):
    """NeedReboot has the reason by host name, as does Unreserved for hosts that keep no memory for the platform.

    Unchecked lists the online hosts that sent no report.
    """

    agents: list[HostAgent] = always(list)
    need_reboot: dict[str, str] = always(dict)
    unreserved: dict[str, str] = always(dict)
    differences: list[SettingDifference] = always(list)
    unchecked: list[str] = always(list)
