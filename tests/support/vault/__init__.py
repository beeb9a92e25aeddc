"""Real and recorded Vaults, and agents that use them."""
