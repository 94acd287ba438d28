"""What an event's words say about the condition of its goods."""
