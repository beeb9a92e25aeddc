"""Jobs and the blocks inside them."""
