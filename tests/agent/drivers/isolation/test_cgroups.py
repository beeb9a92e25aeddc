"""Locating cgroups from the kernel's tables."""

from pathlib import Path

from nomadpy.agent.drivers.isolation.cgroups import (
    Hierarchies,
    detect,
    enable_controllers,
    is_in_service,
    overrides,
    remove_empty,
    supervisor_folders,
    task_folders,
)


def tables(directory: Path, mounts: str, membership: str) -> Hierarchies:
    (directory / "mounts").write_text(mounts)
    (directory / "cgroup").write_text(membership)
    return detect(str(directory / "mounts"), str(directory / "cgroup"))


def test_v1_hybrid_and_v2_are_detected(tmp_path: Path) -> None:
    v1 = "cgroup /c/memory cgroup rw,memory 0 0\ncgroup /c/freezer cgroup rw,freezer 0 0\n"
    v2 = "cgroup2 /c cgroup2 rw,nsdelegate 0 0\n"
    assert tables(tmp_path, v1, "4:memory:/own\n").version == "1"
    assert tables(tmp_path, v1 + v2.replace("/c ", "/c/unified "), "0::/\n").version == "1"
    assert tables(tmp_path, v2, "0::/system.slice/x\n").version == "2"
    assert tables(tmp_path, "", "").version == ""
    assert detect("/nonexistent", "/nonexistent") == Hierarchies()


def test_task_cgroups_use_a_hierarchy_that_can_track_them(tmp_path: Path) -> None:
    for name in ("memory/own", "freezer", "unified"):
        (tmp_path / name).mkdir(parents=True)
    legacy = {"memory": str(tmp_path / "memory"), "freezer": str(tmp_path / "freezer")}
    v1 = Hierarchies(legacy=legacy, own={"memory": "/own"})
    assert task_folders(v1, "nomad.slice", "t") == [
        f"{tmp_path}/freezer/nomad.slice/t",
        f"{tmp_path}/memory/own/nomad.slice/t",
    ]
    hybrid = Hierarchies(unified=str(tmp_path / "unified"), legacy=legacy)
    assert task_folders(hybrid, "/nomad", "t")[0] == f"{tmp_path}/unified/nomad/t"
    assert task_folders(Hierarchies(unified="/proc/nowhere"), "p", "t") == []
    assert task_folders(Hierarchies(), "p", "t") == []


def test_supervisors_leave_the_service_in_every_hierarchy_that_systemd_looks_at(
    tmp_path: Path,
) -> None:
    for name in ("unified", "systemd"):
        (tmp_path / name).mkdir()
    named = f"cgroup {tmp_path}/systemd cgroup rw,xattr,name=systemd 0 0\n"
    memory = f"cgroup {tmp_path}/memory cgroup rw,memory 0 0\n"
    unified = f"cgroup2 {tmp_path}/unified cgroup2 rw 0 0\n"
    service = "2:memory:/\n1:name=systemd:/system.slice/x\n0::/system.slice/x\n"
    directories = {
        kind: supervisor_folders(tables(tmp_path, mounts, service), "/nomad.slice")
        for kind, mounts in (
            ("version 1", memory + named),
            ("hybrid", memory + named + unified),
            ("version 2", unified),
        )
    }
    in_named = f"{tmp_path}/systemd/nomad.slice/supervisors"
    in_unified = f"{tmp_path}/unified/nomad.slice/supervisors"
    assert directories == {
        "version 1": [in_named],
        "hybrid": [in_unified, in_named],
        "version 2": [in_unified],
    }
    assert is_in_service(tables(tmp_path, named, service))
    assert not is_in_service(tables(tmp_path, named, "1:name=systemd:/\n"))


def test_an_override_must_be_in_a_mounted_hierarchy() -> None:
    hierarchies = Hierarchies(unified="/c/u", legacy={"memory": "/c/m"})
    assert overrides(hierarchies, "custom.slice/x", []) == ["/c/u/custom.slice/x"]
    assert overrides(hierarchies, "", [("memory", "app"), ("pids", "app")]) == ["/c/m/app"]


def test_only_empty_groups_of_the_allocation_are_removed(tmp_path: Path) -> None:
    top = tmp_path / "unified/nomad.slice"
    for name in ("a1.task.1.scope", "a1.task.2.scope/child", "a1.busy.1.scope", "a10.task.1.scope"):
        (top / name).mkdir(parents=True)
    # A nonempty directory stands in for a cgroup with a process: neither can be removed.
    (top / "a1.busy.1.scope/cgroup.procs").write_text("7\n")
    memory = tmp_path / "memory/own/nomad.slice/a1.task.1.scope"
    memory.mkdir(parents=True)
    hierarchies = Hierarchies(
        mounts=[str(tmp_path / "unified"), str(tmp_path / "memory")],
        legacy={"memory": str(tmp_path / "memory")},
        own={"memory": "/own"},
    )
    removed = remove_empty(hierarchies, "nomad.slice", "a1")
    assert removed == [str(memory), f"{top}/a1.task.1.scope", f"{top}/a1.task.2.scope"]
    assert sorted(path.name for path in top.iterdir()) == ["a1.busy.1.scope", "a10.task.1.scope"]
    assert remove_empty(hierarchies, "nomad.slice", "a1") == []


def test_the_memory_controller_is_enabled_from_the_root_down(tmp_path: Path) -> None:
    (tmp_path / "work/nomad").mkdir(parents=True)
    enable_controllers(Hierarchies(unified=str(tmp_path)), "/work/nomad")
    for group in (".", "work", "work/nomad"):
        assert (tmp_path / group / "cgroup.subtree_control").read_text() == "+memory"
