"""Who a caller is: tokens, and the identities of tasks and nodes."""
