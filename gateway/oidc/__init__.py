"""Staff sign in with their organization's OpenID Connect provider (ADR 0042)."""
