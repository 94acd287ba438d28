"""What goods mean, however their events reach a node."""
