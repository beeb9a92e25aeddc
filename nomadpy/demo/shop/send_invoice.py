"""The parameterized job, which pretends to email an invoice."""

import os
import sys

from nomadpy.demo.shop.catalog import PRICES
from nomadpy.demo.shop.framework import exit_on_signal, log, wait_for


def main() -> None:
    """Log the invoice for the dispatch's `email` and `sku`. Exits with code 1 for an unknown product."""
    exit_on_signal()
    email, sku = os.environ["INVOICE_EMAIL"], os.environ["INVOICE_SKU"]
    if sku not in PRICES:
        log("ERROR", "unknown product", sku=sku, expected=", ".join(PRICES))
        sys.exit(1)
    log("INFO", "rendering the invoice", sku=sku)
    product = wait_for("api", f"/v1/products/{sku}")
    log("INFO", "invoice sent", to=email, total=f"${product['price']:.2f}")


if __name__ == "__main__":
    main()
