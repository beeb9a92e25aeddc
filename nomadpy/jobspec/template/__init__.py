"""The template language: its functions, its limits, and a check of a template's text. Pure; the agent renders with it."""
