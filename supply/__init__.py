"""What goods and their events mean, independently of how they reach a node."""
