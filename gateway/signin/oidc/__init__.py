"""Staff sign-in through the organization's OpenID Connect provider (ADR 0042)."""
