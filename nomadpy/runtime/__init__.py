"""What every process builds on: time, randomness, errors, logging, metrics and the event loop."""
