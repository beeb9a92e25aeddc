"""All RPC methods, in one module per subject. For example, `jobs.LIST` is "Job.List" on the wire."""

import pkgutil
from importlib import import_module
from typing import Any

from nomadpy.rpc.method import AnyMethod

METHODS: dict[str, AnyMethod[Any]] = {
    method.name: method
    for subject in pkgutil.iter_modules(__path__, f"{__name__}.")
    for method in vars(import_module(subject.name)).values()
    if isinstance(method, AnyMethod)
}
