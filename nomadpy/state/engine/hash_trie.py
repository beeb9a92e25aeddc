"""A persistent hash trie in pure Python, with the part of the `immutables.Map` API that tables use.

`immutables` publishes no wheels for Python 3.14, and installing must not need a compiler. The alternatives with wheels cost
more: the pure Python `immutables.map` walks bitmap nodes in bytecode, and `rpds` needs four times the memory and iterates
twenty times slower. Here the leaves are ordinary dicts, so lookups, copies and iteration mostly run in C.
"""

from __future__ import annotations

import itertools
from collections.abc import Iterator, Mapping
from typing import Any, Generic, TypeVar

K = TypeVar("K")
V = TypeVar("V")

_BITS = 4
_MASK = (1 << _BITS) - 1
_HASH_BITS = 64
_MAX_LEAF_SIZE = 128
"""A write copies one leaf. Larger leaves use less memory per entry and take longer to copy."""

_Node = Any
"""A leaf (a dict), or a list of child nodes indexed by the next `_BITS` bits of the key's hash."""


class _Lookups(Generic[K, V]):
    """The reads that maps and mutations share."""

    __slots__ = ("_root", "_size")

    _root: _Node
    _size: int

    def get(self, key: K, default: Any = None) -> Any:
        """Return the value for `key`, or `default`."""
        node, bits = self._root, hash(key)
        while type(node) is list:
            node = node[bits & _MASK]
            bits >>= _BITS
        return node.get(key, default)

    def __getitem__(self, key: K) -> V:
        value: V = self.get(key, self)
        if value is self:
            raise KeyError(key)
        return value

    def __contains__(self, key: K) -> bool:
        return self.get(key, self) is not self

    def __len__(self) -> int:
        return self._size


class Map(_Lookups[K, V]):
    """An immutable mapping. Versions derived from it share every leaf they do not change."""

    __slots__ = ()

    def __init__(self, items: Mapping[K, V] | None = None) -> None:
        leaf = dict(items or {})
        self._root, self._size = _split(leaf, 0), len(leaf)

    def __iter__(self) -> Iterator[K]:
        return itertools.chain.from_iterable(_leaves(self._root))

    def keys(self) -> Iterator[K]:
        """Iterate over the keys in arbitrary order."""
        return iter(self)

    def values(self) -> Iterator[V]:
        """Iterate over the values in arbitrary order."""
        return itertools.chain.from_iterable(map(dict.values, _leaves(self._root)))

    def items(self) -> Iterator[tuple[K, V]]:
        """Iterate over the entries in arbitrary order."""
        return itertools.chain.from_iterable(map(dict.items, _leaves(self._root)))

    def mutate(self) -> MapMutation[K, V]:
        """Start a batch of changes that leaves this map untouched."""
        return MapMutation(self._root, self._size)

    def update(self, items: Mapping[K, V]) -> Map[K, V]:
        """Return a new map with `items` added."""
        mutation = self.mutate()
        mutation.update(items)
        return mutation.finish()


class MapMutation(_Lookups[K, V]):
    """A batch of changes. Each node is copied the first time the batch writes to it."""

    __slots__ = ("_copies",)

    def __init__(self, root: _Node, size: int) -> None:
        self._root, self._size = root, size
        # Keyed by id(). Holding the nodes keeps their IDs from being reused.
        self._copies: dict[int, _Node] = {}

    def __setitem__(self, key: K, value: V) -> None:
        parent, slot, shift = self._writable_path(key)
        leaf = self._root if parent is None else parent[slot]
        self._size += key not in leaf
        leaf[key] = value
        if len(leaf) > _MAX_LEAF_SIZE:
            if parent is None:
                self._root = _split(leaf, shift)
            else:
                parent[slot] = _split(leaf, shift)

    def __delitem__(self, key: K) -> None:
        parent, slot, _ = self._writable_path(key)
        del (self._root if parent is None else parent[slot])[key]
        self._size -= 1

    def update(self, items: Mapping[K, V]) -> None:
        """Set every entry of `items`."""
        for key, value in items.items():
            self[key] = value

    def finish(self) -> Map[K, V]:
        """Return the changed map. Later writes to this mutation do not affect it."""
        self._copies = {}
        result: Map[K, V] = Map.__new__(Map)
        result._root, result._size = self._root if self._size else {}, self._size
        return result

    def _writable_path(self, key: K) -> tuple[list[_Node] | None, int, int]:
        """Copy the shared nodes above `key`. Return its leaf's parent, its slot there, and the hash bits consumed."""
        copies, node = self._copies, self._root
        if id(node) not in copies:
            node = self._root = node.copy()
            copies[id(node)] = node
        parent, slot, shift, bits = None, 0, 0, hash(key)
        while type(node) is list:
            parent, slot = node, (bits >> shift) & _MASK
            node = parent[slot]
            if id(node) not in copies:
                node = parent[slot] = node.copy()
                copies[id(node)] = node
            shift += _BITS
        return parent, slot, shift


def _split(leaf: dict[Any, Any], shift: int) -> _Node:
    """Turn an oversized leaf into a subtree. Keys whose hashes are equal stay in one leaf."""
    if len(leaf) <= _MAX_LEAF_SIZE or shift >= _HASH_BITS:
        return leaf
    children: list[dict[Any, Any]] = [{} for _ in range(_MASK + 1)]
    for key, value in leaf.items():
        children[(hash(key) >> shift) & _MASK][key] = value
    return [_split(child, shift + _BITS) for child in children]


def _leaves(node: _Node) -> Iterator[dict[Any, Any]]:
    if type(node) is list:
        for child in node:
            yield from _leaves(child)
    else:
        yield node
