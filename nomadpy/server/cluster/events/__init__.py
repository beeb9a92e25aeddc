"""The event stream: converts state changes to events, which subscribers share and filter."""
