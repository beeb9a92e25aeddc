"""What an agent reports about itself: configuration, logs, profiles and host details."""
