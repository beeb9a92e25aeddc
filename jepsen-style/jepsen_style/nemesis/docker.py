"""Disrupt the kit's private Docker daemon, its containers and its image."""

from jepsen_style.fixtures.docker import PrivateDaemon
from jepsen_style.nemesis.base import Nemesis, NothingToStrikeError
from nomadpy.runtime.entropy import Entropy


class _DockerFault(Nemesis):
    @property
    def _daemon(self) -> PrivateDaemon:
        daemon = self.cluster.fixtures[PrivateDaemon.need]
        assert isinstance(daemon, PrivateDaemon)
        return daemon

    def _pick_containers(self, source: Entropy) -> list[str]:
        """Pick one running container, or about half of them."""
        running = self._daemon.containers()
        if running and source.uniform(0, 1) < 0.5:
            return [source.choice(running)]
        return [c for c in running if source.uniform(0, 1) < 0.5]


class KillDaemon(_DockerFault):
    """Kills the Docker daemon and restarts it later. Containers keep running."""

    def begin(self, source: Entropy) -> str:  # noqa: ARG002
        self._daemon.kill_daemon()
        return "dockerd"

    def end(self) -> None:
        self._daemon.start_daemon()


class StopDaemon(_DockerFault):
    """Pauses the Docker daemon, so that it accepts connections but never responds."""

    def begin(self, source: Entropy) -> str:  # noqa: ARG002
        self._daemon.pause_daemon()
        return "dockerd"

    def end(self) -> None:
        self._daemon.resume_daemon()


class KillContainers(_DockerFault):
    """Kills the main process of some containers."""

    def begin(self, source: Entropy) -> str:
        victims = self._pick_containers(source)
        for container in victims:
            self._daemon.kill_container(container)
        return _names(victims)

    def end(self) -> None:
        """Do nothing, because the containers' owner restarts them."""


class RemoveContainers(_DockerFault):
    """Kills and removes some containers."""

    def begin(self, source: Entropy) -> str:
        victims = self._pick_containers(source)
        for container in victims:
            self._daemon.remove_container(container)
        return _names(victims)

    def end(self) -> None:
        """Do nothing, because the containers' owner recreates them."""


class RemoveImage(_DockerFault):
    """Removes the image while it is in use, and kills some containers so that they need it again."""

    def begin(self, source: Entropy) -> str:
        self._daemon.remove_image()
        victims = self._pick_containers(source)
        for container in victims:
            self._daemon.kill_container(container)
        return f"the image; {_names(victims)}"

    def end(self) -> None:
        self._daemon.restore_image()


def _names(containers: list[str]) -> str:
    if not containers:
        raise NothingToStrikeError("no containers are running")
    return f"containers {', '.join(c[:12] for c in containers)}"
