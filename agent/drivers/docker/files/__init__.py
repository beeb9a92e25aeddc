"""Copy files between images, containers, volumes and users."""
