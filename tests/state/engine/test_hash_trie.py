"""The pure Python hash trie, checked against dict."""

import random

import pytest

from nomadpy.state.engine.hash_trie import Map


class CollidingKey(int):
    def __hash__(self):
        return int(self) % 2


@pytest.mark.parametrize("make_key", [str, int, CollidingKey, lambda n: ("ns", -n)])
def test_every_version_keeps_its_own_entries(make_key):
    rng = random.Random(1)
    key_count = 400 if make_key is CollidingKey else 6000
    model = {make_key(n): n for n in range(key_count // 20)}
    versions = [(Map(model), dict(model))]
    for _ in range(30):
        base, model = rng.choice(versions[-3:])
        mutation, model = base.mutate(), dict(model)
        for step in range(rng.randrange(key_count // 4)):
            key = make_key(rng.randrange(key_count))
            if key in model and rng.random() < 0.4:
                del mutation[key], model[key]
            else:
                mutation[key] = model[key] = step
            if rng.random() < 0.005:
                batch = {make_key(rng.randrange(key_count)): step for _ in range(200)}
                mutation.update(batch)
                model.update(batch)
            if rng.random() < 0.002:
                versions.append((mutation.finish(), dict(model)))
        assert len(mutation) == len(model)
        versions.append((mutation.finish(), model))

    for version, model in versions:
        assert len(version) == len(model)
        assert dict(version.items()) == model
        assert list(zip(version.keys(), version.values(), strict=True)) == list(version.items())
        for key in map(make_key, range(0, key_count, 7)):
            assert (key in version, version.get(key)) == (key in model, model.get(key))


def test_a_missing_key_raises_key_error_and_changes_nothing():
    mutation = Map({"a": None}).mutate()
    with pytest.raises(KeyError):
        del mutation["b"]
    with pytest.raises(KeyError):
        mutation["b"]
    assert dict(mutation.finish().items()) == {"a": None}
    assert len(mutation) == 1


def test_update_leaves_the_original_untouched():
    original = Map({"a": 1})
    assert dict(original.update({"a": 2, "b": 3}).items()) == {"a": 2, "b": 3}
    assert dict(original.items()) == {"a": 1}


def test_set_and_delete_leave_the_original_untouched():
    original = Map({"a": 1})
    assert dict(original.set("b", 2).items()) == {"a": 1, "b": 2}
    assert len(original.delete("a")) == 0
    with pytest.raises(KeyError):
        original.delete("b")
    assert dict(original.items()) == {"a": 1}
