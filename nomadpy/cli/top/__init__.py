"""`top`: its figures, its table and its screen."""
