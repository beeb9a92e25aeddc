"""The building blocks of HTML reports: statistics, charts and the page."""
