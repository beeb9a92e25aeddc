"""Keep the asyncio event loop fair and responsive."""
