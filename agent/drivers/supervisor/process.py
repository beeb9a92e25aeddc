"""Start a process in its own session, identify it later, and kill it with all its descendants.

Runs in the supervisor, or in the agent if the supervisor has died. Keep imports minimal.
"""

import fcntl
import os
import signal
import stat
import termios
import time

from nomadpy.runtime import libc

_KILL_PASSES = 8
_REMOVE_PASSES = 10
MARK = "NOMADPY_TASK"
# The default action of these signals does not terminate a process.
_HARMLESS = frozenset(
    (
        signal.SIGCHLD,
        signal.SIGCONT,
        signal.SIGSTOP,
        signal.SIGTSTP,
        signal.SIGTTIN,
        signal.SIGTTOU,
        signal.SIGURG,
        signal.SIGWINCH,
    )
)


class StartError(Exception):
    """The process failed to start. The message says which step failed and why."""


class Identity:
    """A PID and its kernel start time, which together identify a process until the next reboot."""

    def __init__(self, pid: int, start_ticks: int) -> None:
        self.pid = pid
        self.start_ticks = start_ticks

    def lives(self) -> bool:
        """Whether this exact process exists and is not a zombie."""
        facts = read_stat(self.pid)
        return facts is not None and facts.start_ticks == self.start_ticks and facts.state != "Z"


class Stat:
    """The part of /proc/PID/stat that we use."""

    __slots__ = ("pgid", "pid", "ppid", "sid", "start_ticks", "state")

    def __init__(self, pid: int, raw: str) -> None:
        # The second field is a name in parentheses that may hold spaces and parentheses.
        fields = raw[raw.rindex(")") + 2 :].split()
        self.pid = pid
        self.state = fields[0]
        self.ppid = int(fields[1])
        self.pgid = int(fields[2])
        self.sid = int(fields[3])
        self.start_ticks = int(fields[19])


def read_stat(pid: int) -> Stat | None:
    """Read /proc/PID/stat. Returns None if there is no such process."""
    try:
        with open(f"/proc/{pid}/stat", encoding="utf-8", errors="replace") as file:
            return Stat(pid, file.read())
    except OSError, ValueError:
        return None


def boot_id() -> str:
    """Return the kernel's boot ID, or "" if it is unavailable."""
    try:
        with open("/proc/sys/kernel/random/boot_id", encoding="ascii") as file:
            return file.read().strip()
    except OSError:
        return ""


def adopt_orphans() -> bool:
    """Become a subreaper for orphaned descendants. Returns False on failure."""
    return libc.prctl(libc.PR_SET_CHILD_SUBREAPER, 1)


class Network:
    """An existing network. namespace: its path. hostname: "" for the host's.

    files: maps host paths to the files they replace, such as /etc/resolv.conf.
    """

    def __init__(self, namespace: str, hostname: str, files: dict[str, str]) -> None:
        self.namespace = namespace
        self.hostname = hostname
        self.files = files


class Spec:
    """How to run a process.

    uid: negative to run as the supervisor's user. cgroups: its own cgroups, killed and removed with it. join:
    existing cgroups that it only joins. mark: identifies its descendants; see `family`. network: None for the
    supervisor's network.
    """

    def __init__(
        self,
        *,
        argv: list[str],
        path: str,
        env: dict[str, str],
        cwd: str,
        uid: int = -1,
        gid: int = -1,
        groups: list[int] | None = None,
        cgroups: list[str] | None = None,
        join: list[str] | None = None,
        oom_score_adj: int | None = None,
        mark: str = "",
        network: Network | None = None,
    ) -> None:
        self.argv = argv
        self.path = path
        self.env = env
        self.cwd = cwd
        self.uid = uid
        self.gid = gid
        self.groups = groups or []
        self.cgroups = cgroups or []
        self.join = join or []
        self.oom_score_adj = oom_score_adj
        self.mark = mark
        self.network = network


class Held:
    """A forked child that is paused before exec, so that it can be recorded first."""

    def __init__(self, pid: int, go: int, failure: int) -> None:
        facts = read_stat(pid)
        self.pid = pid
        self.start_ticks = facts.start_ticks if facts else 0
        self._go = go
        self._failure = failure

    def release(self) -> None:
        """Let the child exec. Raises StartError on failure, after reaping the child."""
        os.write(self._go, b"g")
        os.close(self._go)
        with os.fdopen(self._failure, "rb") as pipe:
            text = pipe.read().decode("utf-8", "replace")
        if text:
            os.waitpid(self.pid, 0)
            raise StartError(text)

    def abandon(self) -> None:
        """Make the child exit without running anything."""
        os.close(self._go)
        os.close(self._failure)
        os.waitpid(self.pid, 0)


def fork(spec: Spec, stdio: tuple[int, int, int], *, tty: bool = False) -> Held:
    """Fork a child that waits for `release`; it leads its own session. The caller keeps its ends of `stdio`."""
    go_read, go_write = os.pipe()
    failure_read, failure_write = os.pipe()
    pid = os.fork()
    if pid == 0:
        try:
            os.close(go_write)
            os.close(failure_read)
            if os.read(go_read, 1) == b"g":
                _exec_child(spec, stdio, tty=tty)
        except (OSError, ValueError, TypeError) as error:
            os.write(failure_write, str(error).encode("utf-8", "replace"))
        finally:
            os._exit(127)
    os.close(go_read)
    os.close(failure_write)
    return Held(pid, go_write, failure_read)


def _exec_child(spec: Spec, stdio: tuple[int, int, int], *, tty: bool) -> None:
    """In the child: detach from the supervisor and exec the program. Raises on failure and never returns."""
    os.setsid()
    for cgroup in (*spec.cgroups, *spec.join):
        _write_file(f"{cgroup}/cgroup.procs", "0")
    if spec.oom_score_adj is not None:
        _write_file("/proc/self/oom_score_adj", str(spec.oom_score_adj))
    if spec.network is not None:
        _enter_network(spec.network)
    for target, fd in enumerate(stdio):
        os.dup2(fd, target, inheritable=True)
    if tty:
        fcntl.ioctl(0, termios.TIOCSCTTY, 0)
    if spec.uid >= 0:
        for fd in stdio:
            # Opening /dev/stdout opens the pipe or terminal again, which only its owner may do.
            if tty or stat.S_ISFIFO(os.fstat(fd).st_mode):
                os.fchown(fd, spec.uid, -1)
        os.setgroups(spec.groups)
        os.setgid(spec.gid)
        os.setuid(spec.uid)
    os.umask(0o022)
    os.chdir(spec.cwd)
    # Ignored signals stay ignored across exec; Python ignores two, the supervisor some more.
    for number in range(1, signal.NSIG):
        if number not in (signal.SIGKILL, signal.SIGSTOP) and not 32 <= number <= 33:
            signal.signal(number, signal.SIG_DFL)
    signal.pthread_sigmask(signal.SIG_SETMASK, [])
    env = {**spec.env, MARK: spec.mark} if spec.mark else spec.env
    os.execve(spec.path, spec.argv, env)  # noqa: S606 - no shell is the point


def _enter_network(network: Network) -> None:
    """Enter the network, and mount its files in a mount namespace that still receives the host's mounts."""
    fd = os.open(network.namespace, os.O_RDONLY | os.O_CLOEXEC)
    libc.setns(fd, libc.CLONE_NEWNET, network.namespace)
    os.close(fd)
    if network.hostname:
        libc.unshare(libc.CLONE_NEWUTS, "UTS namespace")
        libc.sethostname(network.hostname)
    if network.files:
        libc.unshare(libc.CLONE_NEWNS, "mount namespace")
        libc.mount("none", "/", flags=libc.MS_REC | libc.MS_SLAVE)
    for source, target in network.files.items():
        if os.path.exists(target):
            # Cover a symlink itself. systemd-resolved replaces the file behind it, which detaches mounts.
            fd = os.open(target, os.O_PATH | os.O_NOFOLLOW | os.O_CLOEXEC)
            try:
                libc.mount(source, f"/proc/self/fd/{fd}", flags=libc.MS_BIND)
            except OSError:
                libc.mount(source, target, flags=libc.MS_BIND)
            os.close(fd)


def make_cgroups(folders: list[str]) -> None:
    """Create the task's cgroups. Raises OSError."""
    for cgroup in folders:
        os.makedirs(cgroup, exist_ok=True)


def remove_cgroups(folders: list[str]) -> None:
    """Remove cgroups recursively, waiting a few milliseconds for exiting processes. Cgroups still in use remain."""
    for _ in range(_REMOVE_PASSES):
        present = _with_children(folders)
        if not present:
            return
        for cgroup in reversed(present):
            _remove_directory(cgroup)
        if any(map(os.path.isdir, folders)):
            time.sleep(0.002)  # noqa: TID251 - no event loop here
        else:
            return


def cgroup_pids(folders: list[str]) -> list[int]:
    """Return every process in these cgroups and their descendants."""
    pids: set[int] = set()
    for cgroup in _with_children(folders):
        try:
            with open(f"{cgroup}/cgroup.procs", encoding="ascii") as file:
                pids.update(int(line) for line in file)
        except OSError:
            continue
    return sorted(pids)


def family(leader: Identity, mark: str) -> list[int]:
    """Return the members of `leader`'s session and process group, their descendants, and processes with `mark`.

    An orphan that left the session is identified by the mark in its initial environment.
    """
    stats = {pid: facts for pid in _all_pids() if (facts := read_stat(pid)) is not None}
    # A leader's pid is not reused while its session or group has members, but it is afterwards.
    first = stats.get(leader.pid)
    reused = first is not None and first.start_ticks != leader.start_ticks
    members: set[int] = set()
    if not reused:
        members = {
            pid
            for pid, facts in stats.items()
            if leader.pid in (pid, facts.sid, facts.pgid)
            and facts.start_ticks >= leader.start_ticks
        }
    if mark:
        target = f"{MARK}={mark}".encode()
        members.update(pid for pid in stats if pid not in members and target in _environment(pid))
    changed = True
    while changed:
        changed = False
        for pid, facts in stats.items():
            if facts.ppid in members and pid not in members:
                members.add(pid)
                changed = True
    members.discard(os.getpid())
    return sorted(pid for pid in members if stats[pid].state != "Z")


def kill_family(leader: Identity, mark: str, cgroups: list[str], *, strayed: bool = False) -> int:
    """SIGKILL all descendants of `leader`, retrying for a limited time, and return how many were killed.

    strayed: also kill privileged processes that left the task's cgroups but not its session. Safe only while the
    leader is alive or has just exited, because its PID may later identify another session.
    """
    hit: set[int] = set()
    for _ in range(_KILL_PASSES):
        # The cgroups come last: a runtime may move its container there and exit between the two scans.
        strays = family(leader, mark) if strayed and cgroups else []
        members = sorted({*strays, *members_of(leader, mark, cgroups)})
        if not members:
            break
        for cgroup in cgroups:
            # cgroup v2 kills a group atomically, so no fork can escape. cgroup v1 can block forks instead.
            for name, text in (("cgroup.kill", "1"), ("pids.max", "0")):
                if os.path.exists(f"{cgroup}/{name}"):
                    _write_quietly(f"{cgroup}/{name}", text)
        for pid in members:
            try:
                os.kill(pid, signal.SIGKILL)
            except ProcessLookupError, PermissionError:
                continue
            hit.add(pid)
        time.sleep(0.002)  # noqa: TID251 - no event loop here; the killed need a moment to go
    return len(hit)


def members_of(leader: Identity, mark: str, cgroups: list[str]) -> list[int]:
    """Return a task's live processes from its cgroups, or from `family` if it has none."""
    if cgroups:
        return [pid for pid in cgroup_pids(cgroups) if read_stat_alive(pid)]
    return family(leader, mark)


def read_stat_alive(pid: int) -> bool:
    """Whether `pid` exists and is not a zombie."""
    facts = read_stat(pid)
    return facts is not None and facts.state != "Z"


def oom_kills(cgroups: list[str]) -> int:
    """The number of OOM kills in `cgroups`; 0 if the kernel does not report it."""
    total = 0
    for cgroup in cgroups:
        for name in ("memory.events", "memory.oom_control"):
            try:
                with open(f"{cgroup}/{name}", encoding="ascii") as file:
                    total += sum(int(v) for k, v in map(str.split, file) if k == "oom_kill")
            except OSError, ValueError:
                continue
    return total


def limit_facts(cgroups: list[str]) -> dict[str, int]:
    """Read the cgroups' limit counters: OOM kills, peak memory in bytes, and rejected forks."""
    return {
        "oom_kills": oom_kills(cgroups),
        "memory_peak": max(
            (
                _first_number(f"{cgroup}/{name}")
                for cgroup in cgroups
                for name in ("memory.peak", "memory.max_usage_in_bytes")
            ),
            default=0,
        ),
        "forks_refused": rejected_forks(cgroups),
    }


def rejected_forks(cgroups: list[str]) -> int:
    """Return how often a limit has kept these cgroups from starting a process or thread."""
    return max((_first_number(f"{cgroup}/pids.events") for cgroup in cgroups), default=0)


def _first_number(path: str) -> int:
    """The first number of a file such as `max 5`; 0 when there is none."""
    try:
        with open(path, encoding="ascii") as file:
            return next((int(word) for word in file.read().split() if word.isdecimal()), 0)
    except OSError:
        return 0


def deliver(pid: int, number: int) -> None:
    """Send a signal so that it affects a PID namespace's init like any other process. Raises OSError.

    The kernel drops signals that such a process neither handles nor blocks, including SIGTERM.
    """
    if number not in _HARMLESS and _would_miss(pid, number):
        number = signal.SIGKILL
    os.kill(pid, number)


def _would_miss(pid: int, number: int) -> bool:
    if _is_in_sigwait(pid):
        return False
    facts = {}
    try:
        with open(f"/proc/{pid}/status", encoding="utf-8", errors="replace") as file:
            for line in file:
                name, _, value = line.partition(":")
                facts[name] = value.split()
        handled = any(
            int(facts[mask][0], 16) >> (number - 1) & 1 for mask in ("SigCgt", "SigIgn", "SigBlk")
        )
        numbers = facts["NSpid"]
    except OSError, KeyError, ValueError, IndexError:
        return False
    return len(numbers) > 1 and numbers[-1] == "1" and not handled and not _is_in_sigwait(pid)


def _is_in_sigwait(pid: int) -> bool:
    """Init programs idle in sigwait, during which /proc does not show the awaited signals as blocked."""
    try:
        with open(f"/proc/{pid}/wchan", "rb") as file:
            return b"sigtimedwait" in file.read()
    except OSError:
        return False


def remove_tree(folder: str) -> None:
    """Recursively remove a directory that we own, ignoring errors."""
    for path, subdirs, files in os.walk(folder, topdown=False):
        for name in files:
            unlink_if_there(f"{path}/{name}")
        for name in subdirs:
            _remove_directory(f"{path}/{name}")
    _remove_directory(folder)


def _remove_directory(path: str) -> None:
    try:
        os.rmdir(path)
    except OSError:
        return


def unlink_if_there(path: str) -> None:
    """Remove a file if it exists."""
    try:
        os.unlink(path)
    except FileNotFoundError:
        return


def _with_children(cgroups: list[str]) -> list[str]:
    """Return the cgroups and their descendants, parents first. A task may create its own cgroups."""
    return [path for cgroup in cgroups for path, _, _ in os.walk(cgroup)]


def _all_pids() -> list[int]:
    return [int(name) for name in os.listdir("/proc") if name.isdecimal()]


def _environment(pid: int) -> list[bytes]:
    try:
        with open(f"/proc/{pid}/environ", "rb") as file:
            return file.read().split(b"\0")
    except OSError:
        return []


def _write_file(path: str, text: str) -> None:
    fd = os.open(path, os.O_WRONLY | os.O_CLOEXEC)
    try:
        os.write(fd, text.encode())
    except OSError as error:
        raise OSError(error.errno, error.strerror, path) from error
    finally:
        os.close(fd)


def _write_quietly(path: str, text: str) -> None:
    try:
        _write_file(path, text)
    except OSError:
        return
