"""Rules for consent, access decisions, the access log and emergency access."""
