"""The API, which serves products through the cache and queues orders for the worker."""

import random
from typing import Any

from nomadpy.demo.shop.catalog import PRICES
from nomadpy.demo.shop.framework import Response, call, log, serve, use_cpu

DECLINED_SHARE = 0.1


def handle(method: str, path: str, body: Any) -> Response:
    """Serve one request."""
    match method, path.split("/")[1:]:
        case "GET", ["v1", "products"]:
            use_cpu(4)
            return 200, [{"sku": sku, "price": price} for sku, price in PRICES.items()]
        case "GET", ["v1", "products", sku] if sku in PRICES:
            return 200, _product(sku)
        case "POST", ["v1", "orders"]:
            return _place_order(body)
        case "GET", ["v1", "sales"]:
            return call("cache", "GET", "/counters")
    return 404, {"error": "not found"}


def _product(sku: str) -> Any:
    status, product = call("cache", "GET", f"/keys/{sku}")
    if status == 404:
        use_cpu(8)
        product = {"sku": sku, "price": PRICES[sku], "in_stock": random.randint(3, 80)}
        call("cache", "PUT", f"/keys/{sku}", product)
        if product["in_stock"] < 15:
            log("WARN", "stock is low", sku=sku, in_stock=product["in_stock"])
    return product


def _place_order(body: Any) -> Response:
    sku = body.get("sku") if isinstance(body, dict) else None
    if not isinstance(sku, str) or sku not in PRICES:
        return 400, {"error": "sku must name a product"}
    use_cpu(6)
    order = {"id": f"ord-{random.randint(10_000, 99_999)}", "sku": sku}
    if random.random() < DECLINED_SHARE:
        log("WARN", "payment declined", order=order["id"], reason="insufficient_funds")
        return 402, {"error": "payment declined"}
    call("cache", "POST", "/queue", order)
    log("INFO", "order placed", order=order["id"], sku=sku, total=f"${PRICES[sku]:.2f}")
    return 201, order


if __name__ == "__main__":
    serve(handle)
