"""Staff sign-in through the organization's OpenID Connect provider."""
