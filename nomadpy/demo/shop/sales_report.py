"""The periodic job, which summarizes sales."""

from nomadpy.demo.shop.catalog import PRICES
from nomadpy.demo.shop.framework import exit_on_signal, log, wait_for


def main() -> None:
    """Log each product's sales and the total."""
    exit_on_signal()
    log("INFO", "building the sales report")
    sold: dict[str, int] = wait_for("api", "/v1/sales")
    for sku, units in sold.items():
        log("INFO", "product sales", sku=sku, units=units, revenue=f"${units * PRICES[sku]:.2f}")
    revenue = sum(units * PRICES[sku] for sku, units in sold.items())
    log("INFO", "report complete", units=sum(sold.values()), revenue=f"${revenue:.2f}")


if __name__ == "__main__":
    main()
