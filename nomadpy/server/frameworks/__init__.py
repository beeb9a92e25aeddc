"""What the leader does for frameworks: their streams, their offers, and the admission of what they send."""
