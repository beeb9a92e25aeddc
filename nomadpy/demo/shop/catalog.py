"""The shop's products."""

PRICES = {
    "espresso-beans": 14.50,
    "filter-papers": 4.90,
    "ceramic-mug": 12.00,
    "milk-pitcher": 18.00,
    "pour-over-kettle": 49.00,
    "burr-grinder": 129.00,
}
"""In dollars, with the best seller first."""
