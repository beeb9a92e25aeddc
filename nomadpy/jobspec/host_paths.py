"""Tell data directories from the host paths that a volume cannot replace."""

import posixpath
import re

_SYSTEM_TREES = re.compile(
    r"/(bin|boot|dev|etc|lib(32|64|x32)?|nix|proc|run|sbin|snap|sys|usr|tmp/\.[^/]+"
    r"|opt/(bin|cni|containerd|rocm|vc)|var/(lock|log|run|spool)"
    r"|var/lib/(cni|containerd|containers|dbus|docker|dpkg|kubelet|libvirt|nomad|nomadpy|rpm|systemd))(/|$)"
)
_SYSTEM_ROOTS = re.compile(r"~|/(home(/[^/]+)?|mnt|opt|root|tmp|var(/cache|/lib|/tmp)?)?")
_CREDENTIALS = re.compile(r"/\.(aws|docker|gnupg|kube|ssh)(/|$)")
_FILE_NAME = re.compile(
    r"(\.(cer|cert|cfg|cnf|conf|crt|css|csv|db|env|gif|gz|hcl|htaccess|html?|htpasswd|ico|ini|jar|jks|jpe?g|js"
    r"|json|key|log|lua|md|mmdb|ovpn|p12|pem|pfx|php|pid|png|properties|pub|py|rb|sh|so|sock|socket|sql|sqlite3?"
    r"|svg|template|tmpl|toml|txt|xml|ya?ml|zip)|[^/]\.config"
    r"|/((caddy|core|docker|gem|make)file|authorized_keys|crontab|hosts|htpasswd|id_\w+|known_hosts|passwd"
    r"|\.\w+rc|\.gitconfig|\.xauthority))$",
    re.IGNORECASE,
)


def why_not_data(path: str, target: str) -> str:
    """Return why a host path that is mounted at `target` is not a data directory, or "".

    The path is on a node, so only its name can be judged.
    """
    path = posixpath.normpath(re.sub(r"^/+", "/", path))
    if _SYSTEM_TREES.match(path) or _SYSTEM_ROOTS.fullmatch(path) or _CREDENTIALS.search(path):
        return "it belongs to the host's system"
    if _FILE_NAME.search(path) or _FILE_NAME.search(target):
        return "it is a file or a socket"
    return ""
