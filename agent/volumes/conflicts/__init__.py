"""Notice when a volume's directory lacks writes that exist elsewhere."""
