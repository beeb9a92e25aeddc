"""The storefront, which gets products from the API and sends orders to it."""

import os
from typing import Any

from nomadpy.demo.shop.framework import Response, call, log, serve


def handle(method: str, path: str, body: Any) -> Response:
    """Serve one request."""
    if path == "/":
        index, job = os.environ["NOMAD_ALLOC_INDEX"], os.environ["NOMAD_JOB_NAME"]
        return 200, f"Hello from instance {index} of {job}\n"
    if method == "GET" and path.startswith("/products") and path.isascii():
        return call("api", "GET", f"/v1{path}")
    if (method, path) == ("POST", "/checkout"):
        return call("api", "POST", "/v1/orders", body)
    log("WARN", "no such page", path=path)
    return 404, "Not found\n"


if __name__ == "__main__":
    serve(handle)
