"""The permissions interface that every authorization check uses."""

from collections.abc import Hashable
from typing import Protocol


class Rights(Hashable, Protocol):
    """An immutable set of permissions. Capabilities are named as in rpc/methods/, such as `namespace:read-job`."""

    @property
    def management(self) -> bool:
        """Whether everything is permitted."""
        ...

    def allows(self, capability: str, place: str = "") -> bool:
        """Whether a capability is granted.

        place: the namespace, node pool or host volume to check, or "" for cluster-wide capabilities such as
        `node:read`, `operator:snapshot-save` or `management`.
        """
        ...

    def sees_namespace(self, name: str) -> bool:
        """Whether any capability is granted in a namespace."""
        ...

    def allows_variable(self, namespace: str, path: str, operation: str) -> bool:
        """operation: list | read | write | destroy."""
        ...

    def lists_variables(self, namespace: str) -> bool:
        """Whether any path in a namespace can be listed."""
        ...

    def allows_key(self, namespace: str, key: str, capability: str) -> bool:
        """Whether a capability (list, read or write) is granted for a KV key."""
        ...

    def allows_some_key(self, namespace: str, capability: str) -> bool:
        """Whether a capability is granted for any KV key in a namespace."""
        ...

    def allows_key_tree(self, namespace: str, prefix: str, capability: str) -> bool:
        """Whether a capability is granted for every possible KV key with a prefix."""
        ...


class Everything:
    """The permissions of a management token, and of every caller when ACLs are disabled."""

    management = True

    def allows(self, _capability: str, _place: str = "") -> bool:
        return True

    def sees_namespace(self, _name: str) -> bool:
        return True

    def allows_variable(self, _namespace: str, _path: str, _operation: str) -> bool:
        return True

    def lists_variables(self, _namespace: str) -> bool:
        return True

    def allows_key(self, _namespace: str, _key: str, _capability: str) -> bool:
        return True

    def allows_some_key(self, _namespace: str, _capability: str) -> bool:
        return True

    def allows_key_tree(self, _namespace: str, _prefix: str, _capability: str) -> bool:
        return True


EVERYTHING = Everything()


class Nothing:
    """No permissions."""

    management = False

    def allows(self, _capability: str, _place: str = "") -> bool:
        return False

    def sees_namespace(self, _name: str) -> bool:
        return False

    def allows_variable(self, _namespace: str, _path: str, _operation: str) -> bool:
        return False

    def lists_variables(self, _namespace: str) -> bool:
        return False

    def allows_key(self, _namespace: str, _key: str, _capability: str) -> bool:
        return False

    def allows_some_key(self, _namespace: str, _capability: str) -> bool:
        return False

    def allows_key_tree(self, _namespace: str, _prefix: str, _capability: str) -> bool:
        return False


NOTHING = Nothing()
