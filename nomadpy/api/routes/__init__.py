"""The routes of the API, by subject. api/app.py joins their `ROUTES`."""
