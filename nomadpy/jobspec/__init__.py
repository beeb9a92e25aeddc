"""Parse, canonicalize, validate, and diff jobs. All functions are pure."""
