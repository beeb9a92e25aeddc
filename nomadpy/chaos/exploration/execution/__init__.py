"""Drive a preview: its relays, and the requests of each recording and attempt."""
