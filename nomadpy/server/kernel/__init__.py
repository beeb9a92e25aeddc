"""What every other area builds on: the log, routing, the read path, leader duties and the extension points."""
