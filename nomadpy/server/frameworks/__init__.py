"""The leader's framework support: event streams, resource offers and request validation."""
