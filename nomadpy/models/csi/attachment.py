"""The attachment of a CSI volume to a node, and which attachments can coexist.

    waiting --> attaching --> attached --> detaching --> (removed, or waiting again)
                    `------------------------^

Each state is recorded before the controller is called, so in every state except `waiting` the storage may be attached.
"""

from typing import Literal

from nomadpy.models.base import Wire

State = Literal["waiting", "attaching", "attached", "detaching"]

AttachmentKey = tuple[str, str, str]
"""Namespace, volume ID and node ID."""


class Claim(Wire, frozen=True, kw_only=True):
    """An allocation's use of a volume. name: the group's `volume` block. granted: the node may have mounted it."""

    alloc_id: str
    name: str
    access_mode: str
    attachment_mode: str
    writes: bool
    granted: bool = False

    @property
    def key(self) -> tuple[str, str]:
        """Identifies the claim within its attachment."""
        return self.alloc_id, self.name


class Attachment(Wire, frozen=True, kw_only=True):
    """One volume on one node.

    usage: how the node uses the volume, which outlasts the claims until the volume is detached; None while waiting.
    generation: changes with every new controller operation, so that a delayed call can be recognized. external_node_id and
    uses_controller are saved because the node and its plugin may be gone when the volume must be detached. capacity: the
    size that the node's file system has. error: why the current step last failed.
    """

    namespace: str
    volume_id: str
    node_id: str
    state: State = "waiting"
    claims: tuple[Claim, ...] = ()
    usage: Claim | None = None
    generation: int = 0
    external_node_id: str = ""
    uses_controller: bool = False
    publish_context: dict[str, str] | None = None
    capacity: int = 0
    error: str = ""
    create_index: int = 0
    modify_index: int = 0

    @property
    def key(self) -> AttachmentKey:
        """The table key."""
        return self.namespace, self.volume_id, self.node_id

    @property
    def granted(self) -> list[Claim]:
        """The claims that the node may have mounted."""
        return [claim for claim in self.claims if claim.granted]

    @property
    def uses(self) -> list[Claim]:
        """Everything that other nodes must be compatible with."""
        return self.granted or ([self.usage] if self.usage else [])


class AttachmentStatus(Wire, frozen=True, kw_only=True):
    """An attachment in the API. waiting_for is "" when there is nothing left to do."""

    node_id: str = ""
    node_name: str = ""
    state: str = ""
    alloc_ids: list[str] | None = None
    waiting_for: str = ""
    resolution: str = ""


def conflict(one: Claim, other: Claim, *, same_node: bool) -> bool:
    """Whether two claims cannot be granted at the same time. The stricter access mode applies."""
    if one.attachment_mode != other.attachment_mode:
        return True
    if same_node and one.alloc_id == other.alloc_id:
        return False
    modes = (one.access_mode, other.access_mode)
    if not same_node and any(mode.startswith("single-node") for mode in modes):
        return True
    return one.writes and other.writes and any(m != "multi-node-multi-writer" for m in modes)
