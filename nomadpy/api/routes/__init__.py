"""The API's routes, by subject. api/app.py collects each module's `ROUTES`."""
