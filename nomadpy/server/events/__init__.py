"""The event stream: changes become events, which readers share and filter."""
