note: first
