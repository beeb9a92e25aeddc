"""A persistent hash trie in pure Python, which is the map under every table.

`immutables` has no wheels for our Python, and installing must not need a compiler. The alternatives with wheels cost
more: the pure Python `immutables.map` walks bitmap nodes in bytecode, and `rpds` needs four times the memory and iterates
twenty times slower. Here the leaves are ordinary dicts, so lookups, copies and iteration mostly run in C.
"""

import itertools
from collections import defaultdict
from collections.abc import Iterator, Mapping
from typing import Any, overload

_BITS = 5
_MASK = (1 << _BITS) - 1
_HASH_BITS = 64
_MAX_LEAF_SIZE = 128
"""A write copies one leaf. Larger leaves use less memory per entry and take longer to copy."""

_Node = Any
"""A leaf (a dict), or a list of child nodes indexed by the next `_BITS` bits of the key's hash."""
_EMPTY_BRANCH: _Node = [{}] * (_MASK + 1)


class _Lookups[K, V]:
    """The reads that maps and mutations share."""

    __slots__ = ("_root", "_size")

    _root: _Node
    _size: int

    @overload
    def get(self, key: K) -> V | None: ...

    @overload
    def get[D](self, key: K, default: D) -> V | D: ...

    def get(self, key: K, default: Any = None) -> Any:
        """Return the value for `key`, or `default`."""
        node, bits = self._root, hash(key)
        while type(node) is list:
            node = node[bits & _MASK]
            bits >>= _BITS
        return node.get(key, default)

    def __getitem__(self, key: K) -> V:
        value = self.get(key, self)
        if value is self:
            raise KeyError(key)
        return value  # type: ignore[return-value]

    def __contains__(self, key: K) -> bool:
        return self.get(key, self) is not self

    def __len__(self) -> int:
        return self._size


class Map[K, V](_Lookups[K, V]):
    """An immutable mapping. Versions derived from it share every leaf they do not change."""

    __slots__ = ()

    def __init__(self, items: Mapping[K, V] | None = None) -> None:
        self._root, self._size = _merged({}, items or {}, 0)

    def __iter__(self) -> Iterator[K]:
        if type(self._root) is dict:
            return iter(self._root)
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

    def set(self, key: K, value: V) -> Map[K, V]:
        """Return a new map with one entry added or replaced."""
        mutation = self.mutate()
        mutation[key] = value
        return mutation.finish()

    def delete(self, key: K) -> Map[K, V]:
        """Return a new map without `key`. Raises KeyError if it is missing."""
        mutation = self.mutate()
        del mutation[key]
        return mutation.finish()

    def update(self, items: Mapping[K, V]) -> Map[K, V]:
        """Return a new map with `items` added."""
        root, added = _merged(self._root, items, 0)
        result: Map[K, V] = Map.__new__(Map)
        result._root, result._size = root, self._size + added
        return result


class MapMutation[K, V](_Lookups[K, V]):
    """A batch of changes. Each node is copied the first time the batch writes to it."""

    __slots__ = ("_copies",)

    def __init__(self, root: _Node, size: int) -> None:
        self._root, self._size = root, size
        # Keyed by id(). Holding the nodes keeps their IDs from being reused.
        self._copies: dict[int, _Node] = {}

    def __setitem__(self, key: K, value: V) -> None:
        leaf = self._writable_leaf(key)
        if key in leaf:
            leaf[key] = value
        elif len(leaf) < _MAX_LEAF_SIZE:
            leaf[key] = value
            self._size += 1
        else:
            self.update({key: value})

    def __delitem__(self, key: K) -> None:
        del self._writable_leaf(key)[key]
        self._size -= 1

    def update(self, items: Mapping[K, V]) -> None:
        """Set every entry of `items`."""
        self._root, added = _merged(self._root, items, 0)
        self._size += added

    def finish(self) -> Map[K, V]:
        """Return the changed map. Later writes to this mutation do not affect it."""
        self._copies = {}
        result: Map[K, V] = Map.__new__(Map)
        result._root, result._size = self._root if self._size else {}, self._size
        return result

    def _writable_leaf(self, key: K) -> dict[K, V]:
        """Copy the shared nodes on the path to `key`, and return its leaf."""
        copies, node, bits = self._copies, self._root, hash(key)
        if id(node) not in copies:
            node = self._root = node.copy()
            copies[id(node)] = node
        while type(node) is list:
            parent, node = node, node[bits & _MASK]
            if id(node) not in copies:
                node = parent[bits & _MASK] = node.copy()
                copies[id(node)] = node
            bits >>= _BITS
        leaf: dict[K, V] = node
        return leaf


def _merged(node: _Node, items: Mapping[Any, Any], shift: int) -> tuple[_Node, int]:
    """Return a copy of a subtree with `items` set, and the number of new keys. Each leaf takes its share in one step."""
    if type(node) is dict:
        leaf = {**node, **items}
        # Keys whose hashes are equal stay in one leaf.
        fits = len(leaf) <= _MAX_LEAF_SIZE or shift >= _HASH_BITS
        return leaf if fits else _merged(_EMPTY_BRANCH, leaf, shift)[0], len(leaf) - len(node)
    shares: dict[int, dict[Any, Any]] = defaultdict(dict)
    for key, value in items.items():
        shares[(hash(key) >> shift) & _MASK][key] = value
    children, added = node.copy(), 0
    for slot, share in shares.items():
        children[slot], count = _merged(node[slot], share, shift + _BITS)
        added += count
    return children, added


def _leaves(node: _Node) -> Iterator[dict[Any, Any]]:
    if type(node) is list:
        for child in node:
            yield from _leaves(child)
    else:
        yield node
