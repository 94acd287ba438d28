"""Staff sign in with their organisation's OpenID Connect provider (ADR 0042)."""
