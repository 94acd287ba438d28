"""What a node reports about itself: readiness, warnings, activity and metrics."""
