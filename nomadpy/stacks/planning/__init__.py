"""Plans for people to review: their drift, their formats, and the files that they are saved in."""
